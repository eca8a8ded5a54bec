package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

func TestMain(m *testing.M) {
	if job, isWorker := os.LookupEnv(workerJob); isWorker {
		if err := work(context.Background(), job, os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// Every scenario runs on every server, and every figure of ours is a number. Without -run one server must do.
func TestScenarios(t *testing.T) {
	for _, sys := range systems {
		t.Run(sys.name, func(t *testing.T) {
			if !servertest.IsNamed() && sys.name != redisSystem.name {
				t.Skip("runs only with -run")
			}
			t.Parallel()
			plots := t.TempDir()
			var out bytes.Buffer
			err := run(t.Context(), settings{
				servers: nameList{sys.name}, peers: nameList{ours}, rtts: []time.Duration{0}, all: true,
				rounds: 1, quick: true, json: true, plots: plots,
			}, &out)
			if errors.Is(err, servertest.ErrMissing) {
				t.Skip(err)
			}
			if err != nil {
				t.Fatal(err)
			}
			lines := strings.Split(strings.TrimSpace(out.String()), "\n")
			if len(lines) != len(sys.runs()) {
				t.Errorf("%d lines, want one for each of %d scenarios", len(lines), len(sys.runs()))
			}
			charted := 0
			for i, line := range lines {
				var results []struct {
					Scenario, Figure, Peer, Error string
					Rounds                        []*float64
				}
				if err := json.Unmarshal([]byte(line), &results); err != nil {
					t.Fatal(err)
				}
				if len(results) != len(sys.runs()[i].figures) {
					t.Errorf("%s: %d results, want %d", sys.runs()[i].name, len(results), len(sys.runs()[i].figures))
				}
				for _, r := range results {
					if r.Peer != ours || r.Error != "" || len(r.Rounds) != 1 || r.Rounds[0] == nil {
						t.Errorf("%+v", r)
					}
					if r.Figure == "median time" || r.Figure == "throughput" {
						charted++
					}
				}
			}
			picture, err := os.ReadFile(filepath.Join(plots, sys.name+".svg"))
			if bars := bytes.Count(picture, []byte("<rect ")) - 1; err != nil || bars != charted {
				t.Errorf("a chart with %d bars for %d times and throughputs, %v", bars, charted, err)
			}
		})
	}
}

// A peer that connects at its first call has no more connections than one that connects when it is opened.
func TestConnectionsAreCountedFromNone(t *testing.T) {
	var out bytes.Buffer
	err := run(t.Context(), settings{
		servers: nameList{"redis"}, scenarios: nameList{"waiting-1"}, peers: nameList{"redislock"},
		rtts: []time.Duration{0}, rounds: 1, quick: true, json: true,
	}, &out)
	if errors.Is(err, servertest.ErrMissing) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	var results []result
	if err := json.Unmarshal(out.Bytes(), &results); err != nil {
		t.Fatal(err)
	}
	for _, r := range results {
		if r.Figure == "connections per client" && (len(r.Rounds) != 1 || r.Rounds[0] < 0.9 || r.Rounds[0] > 1.5) {
			t.Errorf("each client of redislock has one connection, not %v", r.Rounds)
		}
	}
}

// A table tells the ratio of each round, and how far they lie apart; without this library there is none.
func TestTable(t *testing.T) {
	both := []result{{Figure: "time", Peer: ours, Rounds: []value{2, 3, 9}}, {Figure: "time", Peer: "other", Rounds: []value{1, 2, 3}}}
	for want, results := range map[string][]result{"locker / it: 2.00 (1.50 to 3.00)": both, "other": both[1:]} {
		var out bytes.Buffer
		if err := table(&out, results); err != nil {
			t.Fatal(err)
		}
		if text := out.String(); !strings.Contains(text, want) || len(results) == 1 && strings.Contains(text, "locker / it") {
			t.Errorf("no %q, or a ratio to nobody:\n%s", want, text)
		}
	}
}

func TestPercentile(t *testing.T) {
	hundred := make([]float64, 100)
	for i := range hundred {
		hundred[i] = float64(100 - i)
	}
	for p, want := range map[int]float64{0: 1, 50: 50, 99: 99, 100: 100} {
		if got := percentile(hundred, p); got != want {
			t.Errorf("percentile %d of 1 to 100 is %v, want %v", p, got, want)
		}
	}
}

func TestWrongNames(t *testing.T) {
	for want, s := range map[string]settings{
		"peers: locker":    {peers: nameList{"nobody"}, rounds: 1},
		"needs -server":    {url: "redis://127.0.0.1:1", rounds: 1},
		"must be at least": {},
		"unknown server":   {servers: nameList{"redis", "nothing"}, rounds: 1},
		"unknown scenario": {scenarios: nameList{"nothing"}, rounds: 1},
		"nothing matches":  {servers: nameList{"file"}, rtts: []time.Duration{budgetRTT}, rounds: 1},
	} {
		if err := run(t.Context(), s, new(bytes.Buffer)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v", s, err)
		}
	}
}
