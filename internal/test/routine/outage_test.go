package routine

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/internal/servertest/outagetest"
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
	playSlowScenes(t, playOutages)
}

func playOutages(t *testing.T, b backend) {
	t.Helper()
	if outageRows[b.name] == "" {
		t.Skip("the manual gives no times of its own for this deployment")
	}
	d := b.start(t, false)
	row := outagetest.Row{Name: outageRows[b.name]}
	if b.fakeTime {
		d.inFakeTime(t, func(t *testing.T, d *deployment) { d.verify(t, row) })
		return
	}
	d.openRival(t)
	row.Slack = 600 * time.Millisecond
	d.verify(t, row)
}

// verify checks the row's limits, with a scene for each call.
func (d *deployment) verify(t *testing.T, row outagetest.Row) {
	t.Helper()
	var networks []*network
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
