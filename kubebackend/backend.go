package kubebackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/clock"
)

const scheme = "kubernetes"

// Options configures a Backend. Only Namespace is required. Fields may be added.
type Options struct {
	// Namespace holds the Leases. Only users of the same namespace exclude each other.
	Namespace string
	// ClockSkew is the greatest difference between the clocks of the cluster's API servers.
	// An expired lock stays unavailable for that much longer. The default is 500 ms, and the limit 1 h.
	ClockSkew time.Duration
	// Logger receives a warning if unused Leases cannot be deleted. Nil means [slog.Default].
	Logger *slog.Logger
}

// Backend is a [casbackend.Backend] on Leases. It is also a [locker.Reviewer].
type Backend struct {
	*casbackend.Backend
	store *store
}

// New returns a Backend on the API server at the given URL, such as "https://10.0.0.1:443".
// It checks that the account may read Leases, or at least those that its Role names.
//
// The client supplies the credentials. It should have no Timeout, which would also end watches.
// With client-go, pass the result of rest.HTTPClientFor. That client bypasses client-go's rate
// limiter, so the application's own requests cannot delay a renewal. If an API server fails or is
// silent, the Backend makes the client open a new connection. Requests in flight are not interrupted.
func New(ctx context.Context, client *http.Client, server string, opts Options) (*Backend, error) {
	return open(ctx, client, server, opts, func() {})
}

var namespaceSyntax = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)

func validate(client *http.Client, server string, opts Options) error {
	switch u, err := url.Parse(server); {
	case client == nil:
		return errors.New("the HTTP client is nil")
	case err != nil, u.Scheme != "http" && u.Scheme != "https", u.Host == "", u.User != nil, strings.ContainsAny(server, "?#"):
		return errors.New("the server must be https://host:port or http://host:port, without a user or parameters")
	case opts.Namespace == "":
		return errors.New("the namespace is empty")
	case !namespaceSyntax.MatchString(opts.Namespace):
		return errors.New("the namespace must be up to 63 lower-case letters, digits and hyphens; " +
			"in a URL, write kubernetes://NAMESPACE?server=https://host:port")
	case opts.ClockSkew < 0 || opts.ClockSkew > time.Hour:
		return fmt.Errorf("invalid clock skew %v: it must be positive and at most 1h", opts.ClockSkew)
	}
	return nil
}

// open returns a Backend whose Close calls disconnect.
func open(ctx context.Context, client *http.Client, server string, opts Options, disconnect func()) (*Backend, error) {
	if err := validate(client, server, opts); err != nil {
		return nil, backend.Wrap(scheme, "open", "", err)
	}
	s := &store{
		api:        newAPI(client, strings.TrimRight(strings.Clone(server), "/")),
		namespace:  strings.Clone(opts.Namespace),
		skew:       cmp.Or(opts.ClockSkew, 500*time.Millisecond),
		local:      clock.System(),
		disconnect: disconnect,
	}
	b := &Backend{store: s}
	s.api.limiter.SetProbe(s.probe)
	err := s.checkAccess(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		err = backend.Unavailable(err)
	}
	if err = backend.Wrap(scheme, "open", "", err); err == nil {
		b.Backend, err = casbackend.New(ctx, s, casbackend.Options{Name: scheme, Fencing: locker.FencingFailover, Logger: opts.Logger})
	}
	if err != nil {
		_ = s.Close()
		return nil, err
	}
	return b, nil
}

// RefusesFor implements [locker.Refuser].
func (b *Backend) RefusesFor(l locker.Locker) bool { return l == b }

// TransfersFor implements [locker.Transferer].
func (b *Backend) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(b) }

// InspectsFor reports whether i is b, and not a type that embeds it. See [locker.BatchInspector].
func (b *Backend) InspectsFor(i locker.Inspector) bool { return i == b }
