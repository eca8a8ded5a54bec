package kubebackend

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/locker/locker"
)

const (
	leaseGroup    = "coordination.k8s.io"
	authorization = "/apis/authorization.k8s.io/v1/"
)

// checkAccess fails unless the account may read some Lease. It sets s.names if its Role names them.
func (s *store) checkAccess(ctx context.Context) error {
	_, err := s.Get(ctx, "") // no lock has the empty key
	if denied := hasCode(err, http.StatusForbidden) && !errors.Is(err, locker.ErrUnavailable); !denied {
		return err
	}
	switch names, reviewErr := s.namedLeases(ctx); {
	case errors.Is(reviewErr, locker.ErrUnavailable):
		return reviewErr
	case len(names) > 0:
		s.names.Store(&names)
		return nil
	}
	return err
}

// rule is a rule of a Role.
type rule struct{ Verbs, APIGroups, Resources, ResourceNames []string }

func (r rule) allowsGetOfLeases() bool {
	includes := func(list []string, item string) bool {
		return slices.Contains(list, item) || slices.Contains(list, "*")
	}
	return includes(r.Verbs, "get") && includes(r.APIGroups, leaseGroup) && includes(r.Resources, "leases")
}

// namedLeases returns the names of this package's Leases that the account's Roles let it read.
func (s *store) namedLeases(ctx context.Context) (names []string, _ error) {
	var review struct {
		Status struct{ ResourceRules []rule }
	}
	body := fmt.Appendf(nil, `{"spec": {"namespace": %q}}`, s.namespace)
	if _, err := s.call(ctx, s.api.repeat, http.MethodPost, authorization+"selfsubjectrulesreviews", body, &review); err != nil {
		return nil, err
	}
	for _, r := range review.Status.ResourceRules {
		if r.allowsGetOfLeases() {
			names = append(names, r.ResourceNames...)
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), isForeignName), nil
}

// may reports whether the account has a verb on the named Lease, or on all if the name is empty.
func (s *store) may(ctx context.Context, verb, name string) (bool, error) {
	if verb == "create" {
		name = "" // the server authorizes it before it reads the name
	}
	attributes, _ := json.Marshal(map[string]string{ // strings cannot fail
		"group": leaseGroup, "resource": "leases", "namespace": s.namespace, "verb": verb, "name": name,
	})
	var review struct{ Status struct{ Allowed bool } }
	body := fmt.Appendf(nil, `{"spec": {"resourceAttributes": %s}}`, attributes)
	_, err := s.call(ctx, s.api.repeat, http.MethodPost, authorization+"selfsubjectaccessreviews", body, &review)
	return review.Status.Allowed, err
}
