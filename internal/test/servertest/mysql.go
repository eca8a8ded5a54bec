package servertest

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
)

// MySQL starts a private MySQL like that of [MariaDB], with the given server options. The program is
// $LOCKER_TEST_MYSQLD, or mysqld unless that is MariaDB. It skips the test if there is none.
func MySQL(tb testing.TB, args ...string) *Server {
	tb.Helper()
	return use(tb, "mysql", func(ctx context.Context) (*Server, error) { return StartMySQL(ctx, args...) })
}

// StartMySQL is [MySQL] for a program. The caller stops the server.
func StartMySQL(ctx context.Context, options ...string) (*Server, error) {
	const install = "install MySQL's mysqld, or name it in LOCKER_TEST_MYSQLD"
	program, err := lookPath(install, cmp.Or(os.Getenv("LOCKER_TEST_MYSQLD"), "mysqld"))
	if err != nil {
		return nil, err
	}
	if version, _ := exec.CommandContext(ctx, program, "--version").Output(); bytes.Contains(version, []byte("MariaDB")) {
		return nil, fmt.Errorf("servertest: MySQL: %w (%s)", ErrMissing, install)
	}
	s, err := start(ctx, kind{
		name: "mysql",
		prepare: func(dir string, port int) ([]string, error) {
			args := []string{
				"--no-defaults", "--datadir=" + filepath.Join(dir, "data"), "--tmpdir=" + dir, "--secure-file-priv=NULL",
				"--innodb-buffer-pool-size=64M", "--innodb-redo-log-capacity=16M", "--innodb-use-native-aio=0",
				"--innodb-flush-method=nosync", "--innodb-doublewrite=OFF", "--sync-binlog=0", "--performance-schema=OFF",
			}
			if os.Geteuid() == 0 {
				args = append(args, "--user=root")
			}
			if out, err := exec.CommandContext(ctx, program, slices.Concat(args, []string{"--initialize-insecure"})...).CombinedOutput(); err != nil {
				return nil, fmt.Errorf("mysqld --initialize-insecure: %w\n%s", err, out)
			}
			setUp := filepath.Join(dir, "init.sql")
			return slices.Concat([]string{program}, args, []string{
				"--bind-address=127.0.0.1", "--port=" + strconv.Itoa(port), "--socket=" + mariaDBSocket(dir), "--mysqlx=OFF",
				"--max-connections=1000", "--init-file=" + setUp,
			}, options), os.WriteFile(setUp, []byte("CREATE DATABASE IF NOT EXISTS test;\n"), 0o600)
		},
		ready: awaitMariaDBGreeting,
	})
	if err != nil {
		return nil, err
	}
	s.URL, s.Socket = "mysql://root@"+s.Addr+"/test?tls=false", mariaDBSocket(s.guard.folder)
	return s, nil
}

// MySQLServes returns nil once a MySQL or MariaDB greets clients at host:port.
func MySQLServes(ctx context.Context, addr string) error { return awaitGreeting(ctx, "tcp", addr) }
