package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

const asService = "LOCKER_TEST_AS_SERVICE"

func TestMain(m *testing.M) {
	if os.Getenv(asService) != "" {
		main()
		return
	}
	m.Run()
}

type replica struct {
	*exec.Cmd
	addr string
}

var must = servertest.Must

func startReplica(t *testing.T, url string) replica {
	port, err := servertest.FreePort(t.Context())
	must(t, err)
	r := replica{addr: fmt.Sprint("127.0.0.1:", port)}
	r.Cmd = exec.CommandContext(t.Context(), os.Args[0], "-listen", r.addr, "-ttl", "3s")
	r.Env = append(os.Environ(), asService+"=1", "LOCKER_URL="+url)
	r.Stderr = t.Output()
	must(t, r.Start())
	t.Cleanup(func() { _ = r.Wait() })
	r.awaitProbe(t, http.StatusOK)
	return r
}

var eventually = servertest.Eventually

func (r replica) awaitProbe(t *testing.T, status int) {
	t.Helper()
	eventually(t, fmt.Sprint("status ", status), func() bool {
		resp, err := http.Get("http://" + r.addr + "/ready")
		return err == nil && resp.Body.Close() == nil && resp.StatusCode == status
	})
}

// token returns the replica's current token, or 0 if it is dead or does not lead.
func (r replica) token(t *testing.T) int64 {
	resp, err := http.Get("http://" + r.addr + "/debug/vars")
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	var vars struct {
		Term   int64
		Events struct{ Acquire int }
	}
	must(t, json.NewDecoder(resp.Body).Decode(&vars))
	if vars.Events.Acquire == 0 {
		return 0
	}
	return vars.Term
}

func TestThreeReplicas(t *testing.T) {
	servertest.Long(t)
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	replicas := []replica{startReplica(t, server.URL), startReplica(t, server.URL), startReplica(t, server.URL)}
	var leader replica
	var newest int64
	awaitNewTerm := func() {
		t.Helper()
		previous := newest
		eventually(t, "one leader with a higher token", func() bool {
			leaders := 0
			for _, r := range replicas {
				if token := r.token(t); token != 0 {
					leader, newest = r, token
					leaders++
				}
			}
			return leaders == 1 && newest > previous
		})
	}
	awaitNewTerm()

	must(t, leader.Process.Kill())
	_ = leader.Wait()
	awaitNewTerm()

	must(t, server.Kill(t.Context()))
	leader.awaitProbe(t, http.StatusServiceUnavailable)
	eventually(t, "the term to end", func() bool { return leader.token(t) == 0 })
	must(t, server.Start(t.Context()))
	awaitNewTerm()
	leader.awaitProbe(t, http.StatusOK)

	must(t, leader.Process.Signal(syscall.SIGTERM))
	must(t, leader.Wait())
	awaitNewTerm()
}
