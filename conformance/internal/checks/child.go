package checks

import (
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"time"

	"github.com/locker/locker"
)

// child is a process that runs Serve.
type child struct {
	t       *trial
	process *exec.Cmd
	in      io.WriteCloser
	answers *json.Decoder
}

// child starts a process. It is killed at the end of the check.
func (t *trial) child() *child {
	cmd := t.Process(t.ctx)
	if cmd.Stderr == nil {
		cmd.Stderr = os.Stderr
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatalf(Hygiene, "child process: %v", err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatalf(Hygiene, "child process: %v", err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatalf(Hygiene, "child process: %v", err)
	}
	c := &child{t: t, process: cmd, in: in, answers: json.NewDecoder(out)}
	t.cleanup(c.kill)
	return c
}

// kill kills the process and waits for it.
func (c *child) kill() {
	c.t.journal.disturb(0)
	_ = c.process.Process.Kill() // it may have been killed already
	_ = c.process.Wait()         // "signal: killed"
}

// acquire makes the process acquire a free key and keep renewing it.
func (c *child) acquire(key string, ttl time.Duration) answer {
	j := &c.t.journal
	call := j.begin(j.newClient(), methodAcquire, key, "child")
	a := c.do(command{Do: "acquire", Key: key, TTL: ttl})
	if a.Error != "" {
		c.t.Fatalf(Liveness, "child process: acquiring the free key %q: %s", key, a.Error)
	}
	j.end(call, key, "child", locker.Lease{Token: a.Token, Start: a.Deadline.Add(-ttl), TTL: ttl}, nil)
	return a
}

// do sends a command and waits for the reply.
func (c *child) do(cmd command) answer {
	c.send(cmd)
	return c.answer()
}

// send sends a command. A stopped process executes it when it resumes.
func (c *child) send(cmd command) {
	if err := json.NewEncoder(c.in).Encode(cmd); err != nil {
		c.t.Fatalf(Hygiene, "child process: %v", err)
	}
}

// answer waits for the next reply.
func (c *child) answer() (a answer) {
	if err := c.answers.Decode(&a); err != nil {
		c.t.Fatalf(Hygiene, "child process: no reply: %v", err)
	}
	return a
}
