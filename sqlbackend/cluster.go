package sqlbackend

import (
	"context"
	"strconv"
	"strings"

	"github.com/locker/locker"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// clusterSettings lists the variables that reveal a MySQL or MariaDB cluster with several writers.
const clusterSettings = `SHOW VARIABLES WHERE Variable_name IN
	('wsrep_on', 'wsrep_provider', 'wsrep_sync_wait', 'group_replication_single_primary_mode')`

// syncedStatements has the bits of wsrep_sync_wait with which a node catches up before a read (1), an
// UPDATE or DELETE (2), and an INSERT (4).
const syncedStatements = 1 | 2 | 4

// syncWait sets syncedStatements. Writes need it too: on a node that lags they match no row, which
// would mean that a lock is lost or a token is stale.
const syncWait = "wsrep_sync_wait = 7"

// catchUp says how a statement makes a Galera node apply the cluster's earlier writes first. One address
// can lead to several nodes.
type catchUp int

const (
	noCatchUp          catchUp = iota // there is no cluster, or the application's session would have to change
	catchUpInStatement                // MariaDB sets syncWait for one statement
	catchUpInSession                  // an earlier statement sets it, at a round trip
)

func (s settings) catchUp(owned bool) catchUp {
	switch {
	case !s.is("wsrep_on", "on"):
		return noCatchUp
	case s.isMariaDB():
		return catchUpInStatement
	case owned:
		return catchUpInSession
	}
	return noCatchUp
}

// apply returns the statement with what it needs to catch up.
func (c catchUp) apply(statement string) string {
	if c != catchUpInStatement {
		return statement
	}
	if rest, ok := strings.CutPrefix(statement, setStatement); ok { // MariaDB ignores the outer one of two
		return setStatement + syncWait + ", " + rest
	}
	return setStatement + syncWait + " FOR */ " + statement
}

const staleReads = "connections to different nodes can miss each other's writes, " +
	"so a held lock can be reported lost and finished work undone or repeated: "

// reviewCluster returns a finding if the server is one of several that accept writes.
func (s *store) reviewCluster(ctx context.Context) ([]locker.Finding, error) {
	if s.sql.postgres {
		return nil, nil
	}
	rows, err := pool.Run(ctx, s.pool, pool.Collecting, func(c pool.Session) ([][]string, error) { return c.Texts(clusterSettings) })
	if err != nil {
		return nil, err
	}
	server := settings{}
	for _, row := range rows {
		server[row[0]] = strings.ToLower(row[1])
	}
	return server.clusterFindings(s.sql.catchUp), nil
}

func (s settings) clusterFindings(catchUp catchUp) []locker.Finding {
	galera := s.is("wsrep_on", "on") && !s.is("wsrep_provider", "none")
	synced, _ := strconv.Atoi(s["wsrep_sync_wait"]) // 0 if it is missing
	finding := locker.Finding{Topic: "cluster", Severity: locker.SeverityWarning}
	switch {
	case galera && catchUp != noCatchUp:
		finding.Severity = locker.SeverityOK
		finding.Message = "the server is a Galera node, and the locks' statements wait for the cluster's writes"
	case galera && synced&syncedStatements == syncedStatements:
		finding.Severity = locker.SeverityOK
		finding.Message = "the server is a Galera node, and wsrep_sync_wait prevents stale reads if every node has it"
	case galera:
		finding.Message = "the server is a Galera node; " + staleReads +
			"give the locks a pool of their own with OwnsDB, send all connections to one node, or set wsrep_sync_wait=7 on every node"
	case s.is("group_replication_single_primary_mode", "off"):
		finding.Message = "the server uses Group Replication in multi-primary mode; " + staleReads +
			"send all connections to one node, or use single-primary mode"
	default:
		return nil
	}
	return []locker.Finding{finding}
}
