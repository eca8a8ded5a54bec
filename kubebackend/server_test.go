package kubebackend_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/conformance/storetest"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
	"github.com/locker/locker/kubebackend"
)

func TestMain(m *testing.M) {
	pgtest.Serve()
	m.Run()
}

// cluster is the API server that all long tests share. Each has a namespace of its own.
type cluster struct{ *servertest.KubeServer }

// TestOnServer runs its subtests in turn, because the last one pauses and restarts the server.
func TestOnServer(t *testing.T) {
	t.Parallel()
	c := cluster{servertest.Kubernetes(t)}
	documented := c.applyManifests(t)
	t.Run("permissions", c.testPermissions)
	t.Run("named Leases", c.testNamedLeases)
	t.Run("missing namespace", c.testMissingNamespace)
	t.Run("permits", c.testPermitWaiterIsQuiet)
	t.Run("two servers", c.testTwoServers)
	t.Run("format", c.testFormat)
	t.Run("clean-up", c.testCleanUp)
	t.Run("pages", c.testPages)
	t.Run("store", func(t *testing.T) {
		storetest.Run(t, storetest.Harness{Open: func(ctx context.Context, network *conformance.Network) (casbackend.Store, error) {
			l, err := locker.OpenLocker(ctx, c.URL, locker.Config{Dial: network.DialContext})
			if err != nil {
				return nil, err
			}
			t.Cleanup(func() { _ = l.Close() })
			return l.(*kubebackend.Backend).Store(), nil
		}})
	})
	t.Run("conformance", func(t *testing.T) {
		operator := open(t, documented, locker.Config{})
		servertest.WantFeatures(t, "../docs/backends.md", "Kubernetes", operator)
		conformance.Run(t, conformance.Harness{
			TTL:           2 * time.Second,
			AtOnce:        10,
			StrictLoad:    true,
			StrictRoutine: true,
			StrictRelease: true,
			Records:       true,
			Open:          pgtest.Opener(documented),
			Process:       pgtest.Process(documented),
			Server:        conformance.Server{Pause: c.Pause, Resume: c.Resume, Crash: c.Crash, Restart: c.Restart},
			Expire: func(ctx context.Context, lease locker.Lease) error {
				err := operator.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
				if errors.Is(err, locker.ErrLost) && time.Since(lease.Start) > lease.TTL {
					return nil
				}
				return err
			},
		})
	})
}

func (c cluster) mustDo(t *testing.T, method, path, body string) []byte {
	t.Helper()
	reply, err := c.Do(t.Context(), method, path, body)
	if err != nil {
		t.Fatal(err)
	}
	return reply
}

func readManual(t *testing.T) []byte {
	t.Helper()
	page, err := os.ReadFile("../docs/kubernetes.md")
	servertest.Must(t, err)
	details, err := os.ReadFile("../docs/internals/kubernetes.md")
	servertest.Must(t, err)
	return append(page, details...)
}

// applyManifests creates every object in the documentation, and returns the URL of its account.
func (c cluster) applyManifests(t *testing.T) string {
	page := readManual(t)
	c.mustDo(t, http.MethodPost, "/api/v1/namespaces", "metadata: {name: documented}")
	header := regexp.MustCompile(`^apiVersion: (\S+)\nkind: (\S+)`)
	for _, block := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		for manifest := range strings.SplitSeq(block[1], "---\n") {
			m := header.FindStringSubmatch(manifest)
			group := strings.Replace("/apis/"+m[1], "/apis/v1", "/api/v1", 1)
			c.mustDo(t, http.MethodPost, group+"/namespaces/documented/"+strings.ToLower(m[2])+"s?fieldValidation=Strict", manifest)
		}
	}
	rawURL, err := c.Login(t.Context(), "documented", "locker")
	if err != nil {
		t.Fatal(err)
	}
	return rawURL
}

func (c cluster) grant(t *testing.T, namespace string, verbs ...string) string {
	t.Helper()
	rawURL, err := c.Grant(t.Context(), namespace, verbs...)
	if err != nil {
		t.Fatal(err)
	}
	return rawURL
}

func leasesOf(namespace string) string {
	return "/apis/coordination.k8s.io/v1/namespaces/" + namespace + "/leases"
}

func (c cluster) testPermissions(t *testing.T) {
	const rule = "verbs: [get, list, watch, create, update, delete]"
	readOnly := c.grant(t, "read-only", "get", "list", "watch")
	b := open(t, readOnly, locker.Config{})
	_, acquireErr := b.Acquire(t.Context(), request("key", "1"))
	_, openErr := locker.Open(t.Context(), strings.Replace(readOnly, "read-only", "default", 1))
	for _, err := range []error{acquireErr, openErr} {
		if err == nil || !strings.Contains(err.Error(), rule) || errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("got %v, want the Role's rule and no outage", err)
		}
	}
	if findings, err := b.Review(t.Context()); err != nil || len(findings) != 3 || !strings.Contains(findings[0].Message, "cannot create") {
		t.Errorf("Review of a read-only account = %v, %v; want create, update and delete", findings, err)
	}
	findings, err := open(t, c.URL, locker.Config{}).Review(t.Context())
	if err != nil || len(findings) != 1 || findings[0].Severity != locker.SeverityOK {
		t.Errorf("Review = %v, %v; want no warning", findings, err)
	}

	// Without list, watch and delete, a waiter still gets the lock.
	minimal := c.grant(t, "minimal", "get", "create", "update")
	req := request("key", "1")
	req.TTL, req.NoWait = 100*time.Millisecond, false
	acquire(t, open(t, minimal, locker.Config{}), req)
	req.ID = "2"
	acquire(t, open(t, minimal, locker.Config{}), req)
}

// testNamedLeases uses the documented Role and the documented command for a Lease's name.
func (c cluster) testNamedLeases(t *testing.T) {
	script := regexp.MustCompile("(?s)```sh\n(key=.*?)```").FindSubmatch(readManual(t))[1]
	name, err := exec.CommandContext(t.Context(), "sh", "-c", string(script)).Output()
	if want := kubebackend.LeaseName("scheduler") + "\n"; err != nil || string(name) != want {
		t.Errorf("the documented command prints %q, %v; want %q", name, err, want)
	}

	const namespace = "/namespaces/documented"
	c.mustDo(t, http.MethodPost, "/api/v1"+namespace+"/serviceaccounts", "metadata: {name: scheduler}")
	c.mustDo(t, http.MethodPost, "/apis/rbac.authorization.k8s.io/v1"+namespace+"/rolebindings",
		"{metadata: {name: scheduler}, roleRef: {kind: Role, name: scheduler}, subjects: [{kind: ServiceAccount, name: scheduler}]}")
	rawURL, err := c.LoginFor(t.Context(), "documented", "scheduler", kubebackend.LeaseName("scheduler"))
	servertest.Must(t, err)
	var log bytes.Buffer
	b := open(t, rawURL, locker.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	lease, err := b.Extend(t.Context(), acquire(t, b, request("scheduler", "1")))
	servertest.Must(t, err)
	servertest.Release(t, b, lease)
	if _, err := b.Acquire(t.Context(), request("other", "2")); err == nil || !strings.Contains(err.Error(), kubebackend.LeaseName("other")+" to its resourceNames") {
		t.Errorf("Acquire of another key = %v, want the name to add", err)
	}
	servertest.WantFinding(t, b, "permissions", locker.SeverityOK, kubebackend.LeaseName("scheduler"))
	servertest.Must(t, b.Close())
	if log.Len() > 0 {
		t.Errorf("the backend logged %s", &log)
	}
}

func (c cluster) testMissingNamespace(t *testing.T) {
	const rbac = "/apis/rbac.authorization.k8s.io/v1"
	rawURL := strings.Replace(c.grant(t, "everywhere", "get"), "//everywhere", "//shpo", 1)
	c.mustDo(t, http.MethodPost, rbac+"/clusterroles",
		"{metadata: {name: locker}, rules: [{apiGroups: [coordination.k8s.io], resources: [leases], verbs: ['*']}]}")
	c.mustDo(t, http.MethodPost, rbac+"/clusterrolebindings",
		"{metadata: {name: locker}, roleRef: {kind: ClusterRole, name: locker}, subjects: [{kind: ServiceAccount, name: locker, namespace: everywhere}]}")
	servertest.Eventually(t, "the ClusterRole applies", func() bool {
		l, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{})
		return err == nil && l.Close() == nil
	})
	servertest.WantFinding(t, open(t, rawURL, locker.Config{}), "namespace", locker.SeverityWarning, `"shpo" does not exist`)
}

// meter counts the watches and the other requests of a client.
type meter struct{ watches, others atomic.Int32 }

func (m *meter) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Query().Has("watch") {
		m.watches.Add(1)
	} else {
		m.others.Add(1)
	}
	return http.DefaultTransport.RoundTrip(r)
}

func (c cluster) testPermitWaiterIsQuiet(t *testing.T) {
	const permits = 8
	holder, err := locker.Open(t.Context(), c.URL, locker.WithPermits(permits))
	servertest.Must(t, err)
	defer holder.Close()
	var last *locker.Lock
	for range permits {
		last, err = holder.Acquire(t.Context(), "uploads")
		servertest.Must(t, err)
	}
	var sent meter
	_, server, _ := strings.Cut(c.proxy(t, c.URL, 0), "server=")
	b, err := kubebackend.New(t.Context(), &http.Client{Transport: &sent}, server, kubebackend.Options{Namespace: "default"})
	servertest.Must(t, err)
	defer b.Close()
	waiter, err := locker.New(b, locker.WithPermits(permits))
	servertest.Must(t, err)
	defer waiter.Close()
	granted := make(chan error, 1)
	go func() {
		_, err := waiter.Acquire(t.Context(), "uploads")
		granted <- err
	}()
	servertest.Eventually(t, "every permit is watched", func() bool { return sent.watches.Load() >= permits })
	before := sent.others.Load()
	time.Sleep(3 * time.Second) // twelve polls
	if n := sent.others.Load() - before; n > 2*permits {
		t.Errorf("the waiter sent %d requests in 3 s", n)
	}
	servertest.Must(t, last.Release(t.Context()))
	servertest.Must(t, servertest.Receive(t, granted))
}

// testTwoServers holds locks through a balancer whose first connection leads to a server that fails.
func (c cluster) testTwoServers(t *testing.T) {
	replica := c.AddReplica(t)
	survive := func(t *testing.T, event func()) {
		var dials atomic.Int32
		b := open(t, c.URL, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if dials.Add(1)%2 == 1 {
				addr = replica.Addr
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		}})
		client, err := locker.New(b, locker.WithTTL(9*time.Second))
		servertest.Must(t, err)
		defer client.Close()
		lock, err := client.Acquire(t.Context(), t.Name())
		servertest.Must(t, err)
		event()
		deadline := lock.Deadline()
		servertest.Eventually(t, "the lock is renewed or lost", func() bool { return lock.Err() != nil || lock.Deadline().After(deadline) })
		servertest.Must(t, lock.Err())
		servertest.Must(t, client.Ping(t.Context()))
		servertest.Must(t, lock.Release(t.Context()))
	}
	t.Run("one loses its etcd", func(t *testing.T) {
		survive(t, func() { servertest.Must(t, replica.EtcdLink.Pause(t.Context())) })
	})
	servertest.Must(t, replica.EtcdLink.Resume(t.Context()))
	t.Run("one drains", func(t *testing.T) {
		survive(t, func() { replica.Drain(t) })
	})
}

func (c cluster) testFormat(t *testing.T) {
	b := open(t, c.grant(t, "format", "get", "list", "create", "update"), locker.Config{})
	req := request("Größe/..?%2F", "1")
	req.Holder = "pod\x00\x1b[2J"
	lease, path := acquire(t, b, req), leasesOf("format")+"/"+kubebackend.LeaseName(req.Key)
	holder := func() string {
		var stored struct {
			Spec struct{ HolderIdentity string }
		}
		if err := json.Unmarshal(c.mustDo(t, http.MethodGet, path, ""), &stored); err != nil {
			t.Fatal(err)
		}
		return stored.Spec.HolderIdentity
	}
	if got, want := holder(), "pod\uFFFD\uFFFD[2J"; got != want {
		t.Errorf("holderIdentity = %q, want %q", got, want)
	}
	for _, patch := range []string{
		`{"spec": {"renewTime": "2001-01-01T00:00:00.000000Z"}}`, // the server's own time counts
		`{"metadata": {"managedFields": [{}]}}`,
	} {
		c.mustDo(t, http.MethodPatch, path, patch)
		if h, err := b.Inspect(t.Context(), req.Key); err != nil || h.Holder != req.Holder {
			t.Errorf("Inspect after the patch %s = %+v, %v; want the same holder", patch, h, err)
		}
		if _, err := b.Extend(t.Context(), lease); err != nil {
			t.Errorf("Extend after the patch %s = %v", patch, err)
		}
	}
	if err := b.Release(t.Context(), lease); err != nil || holder() != "" {
		t.Errorf("Release = %v and left the holder %q", err, holder())
	}
	lease = acquire(t, b, request(req.Key, "2"))
	c.mustDo(t, http.MethodDelete, path, "")
	if _, err := b.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend of a deleted Lease = %v, want ErrLost", err)
	}
}

// proxy adds the credentials of rawURL, as kubectl proxy does, and adds ahead to the server's Date.
func (c cluster) proxy(t *testing.T, rawURL string, ahead time.Duration) string {
	t.Helper()
	u, _ := url.Parse(rawURL)
	token, err := os.ReadFile(u.Query().Get("token_file"))
	if err != nil {
		t.Fatal(err)
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: c.TLS.RootCAs}, ForceAttemptHTTP2: true}
	t.Cleanup(transport.CloseIdleConnections)
	server := httptest.NewServer(&httputil.ReverseProxy{
		Transport: transport,
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "https", Host: c.Addr})
			r.Out.Header.Set("Authorization", "Bearer "+string(token))
		},
		ModifyResponse: func(r *http.Response) error {
			date, err := http.ParseTime(r.Header.Get("Date"))
			r.Header.Set("Date", date.Add(ahead).Format(http.TimeFormat))
			return err
		},
	})
	t.Cleanup(server.Close)
	return "kubernetes://" + u.Host + "?server=" + server.URL
}

func (c cluster) testCleanUp(t *testing.T) {
	rawURL := c.grant(t, "clean-up", "get", "list", "create", "update", "delete")
	b := open(t, c.proxy(t, rawURL, 0), locker.Config{})
	held := request("held", "1")
	held.TTL = 24 * time.Hour
	acquire(t, b, held)
	acquire(t, b, request("crashed", "2"))
	if err := b.Release(t.Context(), acquire(t, b, request("released", "3"))); err != nil {
		t.Fatal(err)
	}
	if _, err := b.ClaimRecord(t.Context(), "job", 7); err != nil {
		t.Fatal(err)
	}
	foreign := []string{"controller", "copy", kubebackend.LeaseName("taken")}
	for i, more := range []string{"", `, labels: {locker/type: lock, locker/ends: '1'}, annotations: {locker/record: '{"key": "held"}'}`, ", labels: {locker/type: lock, locker/ends: '1'}"} {
		c.mustDo(t, http.MethodPost, leasesOf("clean-up"), fmt.Sprintf("metadata: {name: %s%s}", foreign[i], more))
	}
	if _, err := b.Acquire(t.Context(), request("taken", "4")); err == nil || !strings.Contains(err.Error(), "no valid locker/record") {
		t.Errorf("Acquire of a foreign Lease = %v, want an error that says so", err)
	}

	open(t, c.proxy(t, rawURL, time.Hour), locker.Config{})
	var list struct {
		Items []struct{ Metadata struct{ Name string } }
	}
	if err := json.Unmarshal(c.mustDo(t, http.MethodGet, leasesOf("clean-up")+"?labelSelector=locker/type!=record", ""), &list); err != nil {
		t.Fatal(err)
	}
	var left []string
	for _, item := range list.Items {
		left = append(left, item.Metadata.Name)
	}
	if want := slices.Insert(foreign, 2, kubebackend.LeaseName("held")); !slices.Equal(left, want) {
		t.Errorf("an hour later the Leases are %q, want %q", left, want)
	}
	if rec, err := b.ReadRecord(t.Context(), "job"); err != nil || rec.Token != 7 {
		t.Errorf("ReadRecord after the clean-up = %+v, %v", rec, err)
	}
}

func (c cluster) testPages(t *testing.T) {
	const locks = 510
	b := open(t, c.grant(t, "pages", "get", "list", "create"), locker.Config{})
	var writers sync.WaitGroup
	for i := range locks {
		writers.Go(func() {
			if _, err := b.Store().Put(t.Context(), strconv.Itoa(i), "", casbackend.Record{ID: "1", Token: 1, TTL: time.Hour}); err != nil {
				t.Error(err)
			}
		})
	}
	writers.Wait()
	listed := 0
	for _, err := range b.List(t.Context()) {
		if listed++; err != nil {
			t.Fatal(err)
		}
	}
	if listed != locks {
		t.Errorf("List returned %d locks, want %d", listed, locks)
	}
}
