//go:build linux

package command

import (
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

// The guide's backup runs on a real database. Its first start fails, the second is killed, the third succeeds,
// and the fourth must leave the file alone.
func TestBackupRecipe(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	host, port, err := net.SplitHostPort(servertest.Postgres(t, servertest.PostgresOptions{Private: true}).Addr)
	servertest.Must(t, err)
	awayFromBoundary()
	j := newRecorded(t)
	j.write("backup", strings.Replace(recipe(t, "guide.md", "The job's script"), "/srv/backups", "backups", 1))
	// A developer's PGSERVICE or PGHOSTADDR would select another server.
	env := "unset PGSERVICE PGHOSTADDR; export PGUSER=postgres PGHOST=" + host + " PGPORT=" + port + "; PATH=$PWD:$PATH; "
	_, line, _ := strings.Cut(recipe(t, "guide.md", "A nightly backup"), "* * * ")
	const status = "locker status backup --max-age 26h >/dev/null"

	j.prints("mkdir backups", 0, "")
	j.start(env+line).ends(1, `database "app" does not exist`)
	j.prints("ls backups | grep sql.gz || "+status, 1, "")

	j.prints(env+"createdb app && psql -Xq app -c 'CREATE TABLE orders AS SELECT generate_series(1, 1000)'", 0, "")
	j.write("gzip", "#!/bin/sh\necho $$ >../pid; exec sleep 20")
	killed := j.start(env + "exec " + strings.Replace(line, "--ttl 1m", "--ttl 10s", 1)) // the next start waits that long
	j.await("pid")
	signalTo(t, killed.Process.Pid, syscall.SIGKILL)
	j.prints("rm gzip; ls backups | grep sql.gz || "+status, 1, "")

	for range 2 {
		j.prints(env+line, 0, "")
		j.prints("ls backups | wc -l; gzip -dc backups/app-????-??-??.sql.gz | grep -cx '[0-9]\\+' && "+status, 0, "1\n1000\n")
		j.prints(env+"psql -Xq app -c 'INSERT INTO orders VALUES (0)'", 0, "") // another dump would have it
	}
}
