package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
	"github.com/locker/locker/internal/test/servertest/redistest"
)

// Without -run, the suites run only the checks that containers add to the tests of the same versions
// as processes: a partition between servers, and a restart, which shows that the image works.
const (
	onlyHere = "isolated"
	restart  = "^restart$"
)

func TestRedis(t *testing.T) {
	t.Parallel()
	conformance.Run(servertest.Variant(t, restart), redistest.Harness(t, startRedis(t, imageOf(t, "redis"))))
}

func TestRedlock(t *testing.T) {
	if !servertest.IsNamed() {
		t.Skip("runs only with -run: redisbackend tests this topology without containers")
	}
	t.Parallel()
	conformance.Run(t, redistest.RedlockHarness(t, startRedlock(t, 5)))
}

func TestSentinel(t *testing.T) {
	t.Parallel()
	group := startSentinel(t)
	h := redistest.SentinelHarness(t, group)
	h.Cluster.Isolate, h.Cluster.Rejoin = group.Isolate, group.Rejoin
	conformance.Run(servertest.Variant(t, onlyHere), h)
}

func TestCluster(t *testing.T) {
	if !servertest.IsNamed() {
		t.Skip("runs only with -run: redisbackend tests this topology without containers")
	}
	t.Parallel()
	conformance.Run(t, redistest.ClusterHarness(t, startCluster(t)))
}

func TestEtcd(t *testing.T) {
	t.Parallel()
	conformance.Run(servertest.Variant(t, restart), etcdtest.Harness(t, startEtcd(t, imageOf(t, "etcd"))))
}

func TestEtcdCluster(t *testing.T) {
	t.Parallel()
	cluster := startEtcdCluster(t)
	h := etcdtest.ClusterHarness(t, &cluster.EtcdCluster)
	h.Cluster.Isolate, h.Cluster.Rejoin = cluster.isolate, cluster.rejoin
	conformance.Run(servertest.Variant(t, onlyHere), h)
}

func TestPostgres(t *testing.T) {
	t.Parallel()
	conformance.Run(servertest.Variant(t, restart), pgtest.Harness(t, startPostgres(t, imageOf(t, "postgres")), ""))
}

func TestPostgresTable(t *testing.T) {
	t.Parallel()
	server := startPostgres(t, imageOf(t, "postgres"))
	testTable(t, server, strings.Replace(server.URL, "://", "+table://", 1))
}

func TestMySQL(t *testing.T) {
	t.Parallel()
	server := startMySQL(t, imageOf(t, "mysql"))
	testTable(t, server, server.URL)
}

func testTable(t *testing.T, server *servertest.Server, url string) {
	t.Helper()
	conformance.Run(servertest.Variant(t, restart), conformance.Harness{
		AtOnce:        10,
		StrictLoad:    true,
		StrictRoutine: true,
		StrictRelease: true,
		Records:       true,
		Open:          pgtest.Opener(url),
		Small:         pgtest.Opener(url + "&max_conns=2"),
		Server: conformance.Server{
			Pause: server.Pause, Resume: server.Resume, Crash: server.Crash, Restart: server.Restart, Wipe: server.Wipe,
		},
	})
}

// TestRefused is about servers that are too old: an error must say so at once, and name what is needed.
func TestRefused(t *testing.T) {
	docker, err := engine()
	if err != nil {
		servertest.Skip(t, "containers", err.Error())
	}
	for _, v := range versions {
		if !v.refused {
			continue
		}
		t.Run(v.name(), func(t *testing.T) {
			if _, err := docker.ImageInspect(t.Context(), v.image()); err != nil {
				t.Skipf("image %s is missing: run make images", v.image()) // no machine can be required to have what nobody should use
			}
			start, oldest := startRedis, "6.2"
			if v.server == "postgres" {
				start, oldest = startPostgres, "14"
			}
			l, err := locker.OpenLocker(t.Context(), start(t, v.image()).URL, locker.Config{})
			if err == nil {
				_, err = l.Acquire(context.Background(), locker.Request{Key: "k", ID: uuid.NewString(), TTL: time.Minute, NoWait: true})
				defer l.Close()
			}
			if err == nil || !strings.Contains(err.Error(), v.number) || !strings.Contains(err.Error(), oldest+" or later is required") {
				t.Errorf("got the error %v, want one that names %s and the oldest that works", err, v.number)
			}
		})
	}
}
