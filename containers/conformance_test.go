package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/servertest/etcdtest"
	"github.com/locker/locker/internal/servertest/pgtest"
	"github.com/locker/locker/internal/servertest/redistest"
)

// onlyHere are the rows that need what no single machine has. With -short, groups of servers run no others.
const onlyHere = "isolated"

// together lets suites run at the same time with -short. Otherwise they run one after another, because most load the machine with a
// group of servers, and are about time; the other tests, which mostly wait, run together after them.
func together(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Parallel()
	}
}

func TestRedis(t *testing.T) {
	together(t)
	conformance.Run(t, redistest.Harness(t, startRedis(t, imageOf(t, "redis"))))
}

func TestRedlock(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped with -short: redisbackend tests this topology without containers")
	}
	conformance.Run(t, redistest.RedlockHarness(t, startRedlock(t, 5)))
}

func TestSentinel(t *testing.T) {
	together(t)
	group := startSentinel(t)
	h := redistest.SentinelHarness(t, group)
	h.Cluster.Isolate, h.Cluster.Rejoin = group.Isolate, group.Rejoin
	conformance.Run(servertest.Short(t, onlyHere), h)
}

func TestCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped with -short: redisbackend tests this topology without containers")
	}
	conformance.Run(t, redistest.ClusterHarness(t, startCluster(t)))
}

func TestEtcd(t *testing.T) {
	together(t)
	conformance.Run(t, etcdtest.Harness(t, startEtcd(t, imageOf(t, "etcd"))))
}

func TestEtcdCluster(t *testing.T) {
	together(t)
	cluster := startEtcdCluster(t)
	h := etcdtest.ClusterHarness(t, &cluster.EtcdCluster)
	h.Cluster.Isolate, h.Cluster.Rejoin = cluster.isolate, cluster.rejoin
	conformance.Run(servertest.Short(t, onlyHere), h)
}

func TestPostgres(t *testing.T) {
	together(t)
	conformance.Run(t, pgtest.Harness(t, startPostgres(t, imageOf(t, "postgres")), ""))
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
			if err == nil || !strings.Contains(err.Error(), v.number) || !strings.Contains(err.Error(), "the oldest that works is "+oldest) {
				t.Errorf("got the error %v, want one that names %s and the oldest that works", err, v.number)
			}
		})
	}
}
