package sqlbackend_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// posing is a MySQL connection that replaces the query for a cluster's variables.
type posing struct {
	net.Conn
	query *atomic.Value // a string; if empty, the server speaks for itself
}

func (c posing) Write(p []byte) (int, error) {
	query := c.query.Load().(string)
	if query == "" || !strings.Contains(string(p), "wsrep_provider") {
		return c.Conn.Write(p)
	}
	const header = 5 // the packet's length and number, and the command
	padded := query + strings.Repeat(" ", len(p)-header-len(query))
	return c.Conn.Write([]byte(string(p[:header]) + padded))
}

func TestReviewOfClusters(t *testing.T) {
	servertest.Long(t)
	each(t, mysqlServers, func(t *testing.T, d database) {
		var query atomic.Value
		query.Store("")
		b := open(t, d.url, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return posing{conn, &query}, err
		}})

		const galera = "SELECT 'wsrep_on', 'ON' UNION SELECT "
		const singlePrimary = "SELECT 'group_replication_single_primary_mode', "
		for _, oneWriter := range []string{"", galera + "'wsrep_provider', 'none'", singlePrimary + "'ON'"} {
			query.Store(oneWriter)
			findings, err := b.Review(t.Context())
			servertest.Must(t, err)
			for _, f := range findings {
				if f.Topic == "cluster" {
					t.Errorf("%q: unexpected finding %v", oneWriter, f)
				}
			}
		}
		for _, c := range []struct {
			query    string
			severity locker.Severity
			texts    []string
		}{
			{galera + "'wsrep_sync_wait', '0'", locker.SeverityWarning, []string{"Galera", "one node", "wsrep_sync_wait=7"}},
			{galera + "'wsrep_sync_wait', '1'", locker.SeverityWarning, []string{"wsrep_sync_wait=7"}},
			{galera + "'wsrep_sync_wait', '15'", locker.SeverityOK, []string{"Galera"}},
			{singlePrimary + "'OFF'", locker.SeverityWarning, []string{"Group Replication", "one node"}},
		} {
			query.Store(c.query)
			servertest.WantFinding(t, b, "cluster", c.severity, c.texts...)
		}
	})
}
