package kubebackend

import (
	"context"
	"fmt"
	"net/http"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// permissions lists the verbs on Leases that the backend uses, and what happens without each.
var permissions = []struct{ verb, otherwise string }{
	{"get", "no lock can be acquired"},
	{"create", "no new key can be acquired"},
	{"update", "no lock can be acquired"},
	{"watch", "waiters poll"},
	{"list", "locks cannot be listed and unused Leases pile up"},
	{"delete", "unused Leases pile up"},
}

// Review implements [locker.Reviewer]. It reports the permissions that the account lacks.
func (b *Backend) Review(ctx context.Context) ([]locker.Finding, error) {
	const path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
	var findings []locker.Finding
	for _, p := range permissions {
		var review struct{ Status struct{ Allowed bool } }
		body := fmt.Appendf(nil, `{"spec": {"resourceAttributes": {"group": "coordination.k8s.io", `+
			`"resource": "leases", "namespace": %q, "verb": %q}}}`, b.store.namespace, p.verb)
		switch _, err := b.store.call(ctx, http.MethodPost, path, body, &review); {
		case hasCode(err, http.StatusForbidden):
			return []locker.Finding{permissionFinding(locker.SeverityWarning, "the account cannot look up its own permissions")}, nil
		case err != nil:
			return nil, backend.Wrap(scheme, "review", "", err)
		case !review.Status.Allowed:
			findings = append(findings, permissionFinding(locker.SeverityWarning,
				fmt.Sprintf("the account cannot %s Leases, so %s; %s", p.verb, p.otherwise, roleAdvice)))
		}
	}
	if findings == nil {
		findings = append(findings, permissionFinding(locker.SeverityOK, "the account has every permission that locks need"))
	}
	return findings, nil
}

func permissionFinding(severity locker.Severity, message string) locker.Finding {
	return locker.Finding{Topic: "permissions", Severity: severity, Message: message}
}
