//go:build unix

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"
)

// process is the parent's handle on one worker process.
type process struct {
	worker, life int
	cmd          *exec.Cmd
	gone         chan struct{} // closed when it has exited and all its events are handled

	writing sync.Mutex
	orders  *json.Encoder

	// run.mu guards the fields below.
	heard  time.Duration // the time of its last event
	killed time.Duration // just before it was killed; 0 if it was not
	bye    *event
}

// start starts a process for a worker. life counts the worker's processes.
func (r *run) start(worker, life int) error {
	text, err := json.Marshal(job{
		URL: r.target.url, Worker: worker, Life: life, Processes: r.Processes, Seed: r.Seed, Epoch: r.epoch, Keys: r.keys, TTL: r.TTL, Broken: r.Broken,
		Bystanders: r.target.bystanders,
	})
	if err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	p := &process{worker: worker, life: life, gone: make(chan struct{}), cmd: exec.CommandContext(context.Background(), program)}
	p.cmd.Env = append(os.Environ(), workerJob+"="+string(text))
	p.cmd.Stderr = r.stderr
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // keeps Ctrl-C from the worker
	dieWithParent(p.cmd.SysProcAttr)
	in, err := p.cmd.StdinPipe()
	if err != nil {
		return err
	}
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	p.orders = json.NewEncoder(in)
	if err := p.cmd.Start(); err != nil {
		return err
	}
	r.mu.Lock()
	r.processes[worker] = p
	r.mu.Unlock()
	go r.listen(p, out)
	return nil
}

// listen handles a process's events until it exits.
func (r *run) listen(p *process, out io.Reader) {
	defer close(p.gone)
	for lines := json.NewDecoder(out); ; {
		var e event
		if lines.Decode(&e) != nil {
			break
		}
		r.mu.Lock()
		p.heard = e.At
		if e.Kind == kindBye {
			p.bye = &e
		}
		answer := r.hear(e)
		r.mu.Unlock()
		if answer.Do != "" {
			p.order(answer)
		}
	}
	err := p.cmd.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	end := event{Kind: kindEnded, At: now(r.epoch), Worker: p.worker, Life: p.life, Text: "killed"}
	lived := p.killed
	if p.killed == 0 {
		end.Text, lived = "by itself", p.heard
		if err != nil || p.bye == nil {
			r.end(&violation{
				Kind: "crash", From: p.heard, To: end.At, Holds: []hold{{worker: p.worker, life: p.life}},
				Text: fmt.Sprintf("worker %d exited unexpectedly (%v): see %s", p.worker, p.cmd.ProcessState, r.stderr.Name()),
			})
		}
	}
	r.hear(end)
	if v := r.judge.gone(p.worker, p.life, lived); v != nil {
		r.end(v)
	}
}

// order sends a message to a process. It is dropped if the process has exited.
func (p *process) order(o order) {
	p.writing.Lock()
	defer p.writing.Unlock()
	_ = p.orders.Encode(o)
}

func (p *process) signal(s os.Signal) error { return p.cmd.Process.Signal(s) }

// kill ends a process at once, and with it the process's beliefs.
func (r *run) kill(p *process) {
	r.mu.Lock()
	if p.killed == 0 {
		p.killed = now(r.epoch)
	}
	r.mu.Unlock()
	_ = p.signal(syscall.SIGKILL) // it may have exited
	<-p.gone
}
