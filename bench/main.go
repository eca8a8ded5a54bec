// Command bench compares this library with its peers in interleaved rounds and checks the results
// against the targets in budget.go. Compare only figures from the same run.
//
//	go run . [-server redis] [-scenario unique-keys] [-rtt 2ms] [-all] [-json] [-plots DIR]
//
// It starts private servers, unless -url names one. A missed target does not affect the exit status.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

func main() {
	s := settings{rtts: []time.Duration{budgetRTT, 0}}
	servers, scenarios, peers := knownNames()
	flag.Var(&s.servers, "server", "comma-separated server `names`: "+servers.String())
	flag.Var(&s.scenarios, "scenario", "comma-separated scenario `names`: "+scenarios.String())
	flag.Var(&s.peers, "peer", "comma-separated peer `names`: "+peers.String())
	flag.Func("rtt", "comma-separated round-trip `times` to add; 0 connects directly (default 2ms,0)", s.setRTTs)
	flag.BoolVar(&s.all, "all", false, "include the servers, scenarios and peers that have no budget")
	flag.IntVar(&s.rounds, "rounds", 3, "number of rounds; the median is reported")
	flag.StringVar(&s.url, "url", "", "use this server instead of a private one; needs -server")
	flag.BoolVar(&s.json, "json", false, "print every round as JSON, a line for each scenario, instead of tables")
	flag.StringVar(&s.plots, "plots", "", "write a chart of each server's times and throughputs to this `directory`")
	flag.BoolVar(&s.quick, "quick", false, "small loads that only show that everything works")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	var err error
	if job, isWorker := os.LookupEnv(workerJob); isWorker {
		err = work(ctx, job, os.Stdin, os.Stdout)
	} else {
		err = run(ctx, s, os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// result is what one peer did in one scenario.
type result struct {
	Server, Scenario, Figure, Unit, Peer string
	Rounds                               []value
	Error                                string        `json:",omitempty"` // why it could not
	RTT                                  time.Duration // added round-trip time

	system, peer string // names without versions
	title        string
	lessIsMore   bool
}

// value is a figure; not a number where something never happened.
type value float64

// MarshalJSON writes null for what is not a number.
func (v value) MarshalJSON() ([]byte, error) {
	if math.IsNaN(float64(v)) {
		return []byte("null"), nil
	}
	return json.Marshal(float64(v))
}

func (r result) median() float64 { return r.percentile(50) }

func (r result) percentile(p int) float64 {
	values := make([]float64, len(r.Rounds))
	for i, v := range r.Rounds {
		values[i] = float64(v)
	}
	return percentile(values, p)
}

// notes returns the writer for text that is not a result.
func (s *settings) notes(out io.Writer) io.Writer {
	if s.json {
		return os.Stderr
	}
	return out
}

func run(ctx context.Context, s settings, out io.Writer) error {
	if err := s.validate(); err != nil {
		return err
	}
	fmt.Fprintf(s.notes(out), "%s/%s, %d processors, %s, medians of %d interleaved rounds\n",
		runtime.GOOS, runtime.GOARCH, runtime.NumCPU(), runtime.Version(), s.rounds)
	var all []result
	for _, rtt := range s.rtts {
		for _, sys := range systems {
			results, err := sys.measure(ctx, s, rtt, out)
			if errors.Is(err, servertest.ErrMissing) && sys.optional && len(s.servers) == 0 {
				fmt.Fprintf(s.notes(out), "\n%s is left out: %v\n", sys.name, err)
				continue
			}
			if err != nil {
				return fmt.Errorf("%s: %w", sys.name, err)
			}
			all = append(all, results...)
		}
	}
	if len(all) == 0 {
		return errors.New("nothing matches this combination of -server, -scenario, -peer and -rtt")
	}
	if err := printBudget(s.notes(out), all); err != nil || s.plots == "" {
		return err
	}
	for _, sys := range systems {
		own := slices.DeleteFunc(slices.Clone(all), func(r result) bool { return r.system != sys.name || !r.charted() })
		if len(own) == 0 {
			continue
		}
		if err := plot(filepath.Join(s.plots, sys.name+".svg"), own); err != nil {
			return err
		}
	}
	return nil
}

// measure runs the selected scenarios on one server with an added round-trip time.
func (sys system) measure(ctx context.Context, s settings, rtt time.Duration, out io.Writer) (_ []result, err error) {
	trials := s.trials(sys, rtt)
	if len(trials) == 0 {
		return nil, nil
	}
	b := &bench{system: sys, url: s.url, rtt: rtt, quick: s.quick, rounds: s.rounds, run: time.Now().UnixMicro()}
	if b.url == "" {
		var stop func() error
		if b.url, stop, err = sys.start(ctx); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, stop()) }()
	}
	b.directURL = b.url
	if rtt > 0 {
		p, err := newProxy(ctx, b.directURL, rtt)
		if err != nil {
			return nil, err
		}
		defer p.close()
		b.url = p.url
		echo, err := measureRoundTrip(ctx, rtt)
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(s.notes(out), "\n%s, %s: an echo through the proxy takes %v\n",
			sys.name, networkName(rtt), echo.Round(time.Microsecond))
	}
	return b.runTrials(ctx, trials, func(results []result) error {
		if s.json {
			return json.NewEncoder(out).Encode(results)
		}
		return table(out, results)
	})
}

// runTrials reports the results of each trial as it ends, and returns them all.
func (b *bench) runTrials(ctx context.Context, trials []trial, report func([]result) error) (all []result, err error) {
	if b.monitor, err = b.system.watch(ctx, b.directURL); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, b.monitor.close()) }()
	version, err := b.monitor.version(ctx)
	if err != nil {
		return nil, err
	}
	b.server = b.system.name + " " + version
	for _, t := range trials {
		results := b.measure(ctx, t.scenario, t.peers)
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if err := report(results); err != nil {
			return nil, err
		}
		all = append(all, results...)
	}
	return all, nil
}

// recover waits until a server answers again that a peer may have overwhelmed, as by asking for thousands of connections.
func (b *bench) recover(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, longest)
	defer cancel()
	if m, err := b.system.watch(ctx, b.directURL); err == nil { // else the next peer says what is wrong
		_ = b.monitor.close()
		b.monitor = m
	}
}

// longest is how much time a peer has for one round: some miss a wake-up and wait for ever. Many locks take three times as long.
const longest = 40 * time.Second

// measure runs one scenario: every peer once in each round, in turn, so that a slow minute hits all of them.
func (b *bench) measure(ctx context.Context, sc scenario, peers []peer) []result {
	results := make([]result, len(peers)*len(sc.figures))
	failed := make([]string, len(peers))
	rounds, limit := b.rounds, longest
	if sc.steady {
		rounds, limit = 1, 3*longest
	}
	for range rounds {
		for i, p := range peers {
			if failed[i] != "" {
				continue
			}
			runtime.GC()
			bounded, cancel := context.WithTimeout(ctx, limit)
			values, err := sc.run(bounded, b, p)
			cancel()
			if err != nil {
				failed[i] = err.Error()
				b.recover(ctx)
			}
			for j, f := range sc.figures {
				r := &results[j*len(peers)+i]
				*r = result{
					Server: b.server, RTT: b.rtt + sc.ownRTT, Scenario: sc.name, Figure: f.name, Unit: f.unit,
					Peer: p.label(), Rounds: r.Rounds, Error: failed[i],
					system: b.system.name, peer: p.name, title: sc.title, lessIsMore: f.lessIsMore,
				}
				if err == nil {
					r.Rounds = append(r.Rounds, value(values[j]))
				}
			}
		}
	}
	return results
}
