package servertest

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"
)

// MariaDBOptions configures a private MariaDB.
type MariaDBOptions struct {
	Args []string // server options, such as "--autocommit=0"
	TLS  bool     // offer TLS, with the certificate cert.pem beside the server's socket
}

// StartMariaDB starts a private MariaDB with the database test and the user root, who has no
// password. The caller stops it.
func StartMariaDB(ctx context.Context, opts MariaDBOptions) (*Server, error) {
	const install = "apt-get install mariadb-server, brew install mariadb, or your system's package of MariaDB"
	program, err := lookPath(install, "mariadbd", "/usr/sbin/mariadbd")
	if err != nil {
		return nil, err
	}
	installDB, err := lookPath(install, "mariadb-install-db")
	if err != nil {
		return nil, err
	}
	s, err := start(ctx, kind{
		name: "mariadb",
		prepare: func(dir string, port int) ([]string, error) {
			args := mariaDBArgs(dir)
			create := exec.CommandContext(ctx, installDB, slices.Concat(args, []string{"--auth-root-authentication-method=normal"})...)
			if out, err := create.CombinedOutput(); err != nil {
				return nil, fmt.Errorf("mariadb-install-db: %w\n%s", err, out)
			}
			command := slices.Concat([]string{program}, args, []string{
				"--bind-address=127.0.0.1", "--port=" + strconv.Itoa(port), "--socket=" + mariaDBSocket(dir),
				"--max-connections=1000",
			}, opts.Args)
			if os.Geteuid() == 0 {
				command = append(command, "--user=root")
			}
			if !opts.TLS {
				return command, nil
			}
			cert, err := newCertificate()
			if err != nil {
				return nil, err
			}
			command = append(command, "--ssl-cert="+certFile(dir), "--ssl-key="+keyFile(dir))
			return command, cert.write(certFile(dir), keyFile(dir))
		},
		ready: awaitMariaDBGreeting,
	})
	if err != nil {
		return nil, err
	}
	s.URL, s.Socket = "mysql://root@"+s.Addr+"/test?tls=false", mariaDBSocket(s.guard.folder)
	return s, nil
}

// MariaDB starts a server that is stopped when the test ends. It skips the test if MariaDB is missing.
func MariaDB(tb testing.TB, opts MariaDBOptions) *Server {
	tb.Helper()
	return use(tb, "mariadb", func(ctx context.Context) (*Server, error) { return StartMariaDB(ctx, opts) })
}

func mariaDBArgs(dir string) []string {
	return []string{
		"--no-defaults", "--datadir=" + filepath.Join(dir, "data"), "--tmpdir=" + dir, "--skip-name-resolve",
		"--innodb-buffer-pool-size=64M", "--innodb-log-file-size=16M", "--innodb-use-native-aio=0",
		// Commits reach the kernel, so they survive a killed server without waiting for the disk.
		"--debug-no-sync", "--innodb-flush-method=nosync",
	}
}

func mariaDBSocket(dir string) string { return filepath.Join(dir, "mariadb.sock") }

func awaitMariaDBGreeting(ctx context.Context, dir string) error {
	return awaitGreeting(ctx, "unix", mariaDBSocket(dir))
}

func awaitGreeting(ctx context.Context, network, addr string) error {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(time.Second)); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}
