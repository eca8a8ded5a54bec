package kubebackend

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
)

// permissions lists the verbs on Leases that the backend uses, and what happens without each.
var permissions = []struct {
	verb, otherwise string
	forCleanUp      bool // a Role that names its Leases does not need it
}{
	{"get", "no lock can be acquired", false},
	{"create", "no new key can be acquired", false},
	{"update", "no lock can be acquired", false},
	{"watch", "waiters poll", false},
	{"list", "locks cannot be listed and unused Leases pile up", true},
	{"delete", "unused Leases pile up", true},
}

// Review implements [locker.Reviewer]. It reports the permissions that the account lacks, and whether
// the namespace accepts new Leases.
func (b *Backend) Review(ctx context.Context) ([]locker.Finding, error) {
	findings, err := b.store.reviewPermissions(ctx)
	if err != nil {
		return nil, backend.Wrap(scheme, "review", "", err)
	}
	problem, err := b.store.tryCreate(ctx)
	if err != nil {
		return nil, backend.Wrap(scheme, "review", "", err)
	}
	if problem != "" {
		findings = append(findings, locker.Finding{Topic: "namespace", Severity: locker.SeverityWarning, Message: problem})
	}
	return findings, nil
}

func (s *store) reviewPermissions(ctx context.Context) (findings []locker.Finding, _ error) {
	name, enough := "", "the account has every permission that locks need"
	if names := s.names.Load(); names != nil {
		name = (*names)[0]
		enough = "the account can lock only the keys of these Leases: " + printable(strings.Join(*names, ", "))
	}
	for _, p := range permissions {
		switch allowed, err := s.may(ctx, p.verb, name); {
		case hasCode(err, http.StatusForbidden):
			return []locker.Finding{permissionFinding(locker.SeverityWarning, "the account cannot look up its own permissions")}, nil
		case err != nil:
			return nil, err
		case !allowed && (name == "" || !p.forCleanUp):
			findings = append(findings, permissionFinding(locker.SeverityWarning,
				fmt.Sprintf("the account cannot %s Leases, so %s; %s", p.verb, p.otherwise, roleAdvice)))
		}
	}
	if findings == nil {
		findings = append(findings, permissionFinding(locker.SeverityOK, enough))
	}
	return findings, nil
}

// tryCreate returns what prevents a new Lease, other than the account's permissions. It creates none.
// A read cannot tell, because the server reports a Lease in a missing namespace only as missing.
func (s *store) tryCreate(ctx context.Context) (problem string, _ error) {
	body := encodeLease("locker-review/"+rand.Text(), "", casbackend.Record{}, s.serverTime())
	_, err := s.api.repeat(ctx, http.MethodPost, s.leases()+"?dryRun=All", body)
	status, rejected := errors.AsType[*statusError](err)
	switch {
	case !rejected || errors.Is(err, casbackend.ErrTransient):
		return "", err
	case status.isAboutRole():
		return "", nil
	case status.Code == http.StatusNotFound && status.Details.Kind == "namespaces":
		return fmt.Sprintf("the namespace %q does not exist, so no lock can be acquired", s.namespace), nil
	}
	return fmt.Sprintf("the namespace %q accepts no new Lease, so no new key can be acquired: %v", s.namespace, err), nil
}

func permissionFinding(severity locker.Severity, message string) locker.Finding {
	return locker.Finding{Topic: "permissions", Severity: severity, Message: message}
}
