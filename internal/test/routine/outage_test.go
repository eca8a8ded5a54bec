package routine

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/outagetest"
)

// outageRows names the backends' limits in package outagetest.
var outageRows = map[string]string{
	"redis":          "Redis, Redlock",
	"redlock":        "Redis, Redlock",
	"sentinel":       "Sentinel, Cluster",
	"cluster":        "Sentinel, Cluster",
	"etcd":           "etcd",
	"advisory":       "Advisory locks",
	"postgres-table": "SQL tables",
	"mariadb-table":  "SQL tables",
}

// The test is not parallel, because starting all servers at once could make other tests time out.
func TestOutageEndsCalls(t *testing.T) {
	servertest.Long(t)
	playFewAtOnce(t, backends, playOutages)
}

func playOutages(t *testing.T, b backend) {
	t.Helper()
	if outageRows[b.name] == "" {
		t.Skip("the manual gives no times of its own for this deployment")
	}
	d := b.start(t, false)
	d.openRival(t)
	var networks []*network
	row := outagetest.Row{Name: outageRows[b.name], Slack: 600 * time.Millisecond}
	row.Verify(t, func() outagetest.Subject {
		s := newScene(t, subject{deployment: d})
		networks = append(networks, s.net)
		return outagetest.Subject{
			Client: s.client,
			Rival:  d.rival,
			Freeze: func() { s.net.freeze(anyAddress) },
			Refuse: func() { s.net.refuseAll() },
			Heal:   s.net.heal,
		}
	})
	for _, n := range networks {
		n.heal() // or each Client would wait for its withdrawals when it is closed
	}
}
