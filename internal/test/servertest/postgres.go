package servertest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// PostgresOptions configures a PostgreSQL. Setting any field selects a private server.
type PostgresOptions struct {
	Private bool     // ignore LOCKER_TEST_POSTGRES, because the test injects faults
	Args    []string // extra arguments, such as "-c", "max_connections=3"
	HBA     string   // the contents of pg_hba.conf; by default anyone may connect
	TLS     bool     // offer TLS with a self-signed certificate, for sslmode=require
}

// StartPostgres returns the server named by LOCKER_TEST_POSTGRES if that is set and the options are
// zero. Otherwise it starts a private PostgreSQL, whose superuser is postgres, without a password.
// The caller stops it.
func StartPostgres(ctx context.Context, opts PostgresOptions) (*Server, error) {
	private := opts.Private || len(opts.Args) > 0 || opts.HBA != "" || opts.TLS
	if given := os.Getenv("LOCKER_TEST_POSTGRES"); given != "" && !private {
		return givenPostgres(ctx, given)
	}
	initdb, err := lookPostgres("initdb")
	if err != nil {
		return nil, err
	}
	account, err := unprivileged()
	if err != nil {
		return nil, err
	}
	s, err := start(ctx, kind{
		name: "postgres",
		prepare: func(folder string, port int) ([]string, error) {
			made, err := template()
			if err != nil {
				return nil, err
			}
			data := filepath.Join(folder, "data")
			if out, err := runAs(ctx, account, folder, "cp", "-R", "-p", filepath.Join(made.folder, "data")+"/.", data); err != nil {
				return nil, fmt.Errorf("copy a new data folder: %w\n%s", err, out)
			}
			if opts.HBA != "" {
				if err := os.WriteFile(filepath.Join(data, "pg_hba.conf"), []byte(opts.HBA), 0o600); err != nil {
					return nil, err
				}
			}
			if opts.TLS {
				if err := giveCertificate(data, account); err != nil {
					return nil, err
				}
				opts.Args = append(slices.Clone(opts.Args), "-c", "ssl=on")
			}
			return append([]string{filepath.Join(filepath.Dir(initdb), "postgres")}, postgresArgs(folder, port, opts)...), nil
		},
		ready:    readyAtSocket,
		account:  account,
		family:   true,
		shutdown: syscall.SIGINT, // SIGTERM would wait for the clients
	})
	if err != nil {
		return nil, err
	}
	s.locate()
	return s, nil
}

// giveCertificate writes a new certificate to the data directory.
func giveCertificate(data string, account *credential) error {
	c, err := newCertificate()
	if err != nil {
		return err
	}
	for name, content := range map[string][]byte{"server.crt": c.cert, "server.key": c.key} {
		path := filepath.Join(data, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			return err
		}
		if account != nil {
			if err := os.Chown(path, int(account.Uid), int(account.Gid)); err != nil {
				return err
			}
		}
	}
	return nil
}

// template is a data directory from initdb, which lasts until this program exits. Servers get
// copies, because initdb takes a second of CPU time.
var template = sync.OnceValues(func() (*guard, error) {
	initdb, err := lookPostgres("initdb")
	if err != nil {
		return nil, err
	}
	account, err := unprivileged()
	if err != nil {
		return nil, err
	}
	g, err := newGuard("initdb")
	if err != nil {
		return nil, err
	}
	if account != nil {
		if err := os.Chown(g.folder, int(account.Uid), int(account.Gid)); err != nil {
			return nil, errors.Join(err, g.close())
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	out, err := runAs(ctx, account, g.folder,
		initdb, "-D", filepath.Join(g.folder, "data"), "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C", "--no-sync", "--no-instructions")
	switch {
	case errors.Is(err, os.ErrPermission):
		err = fmt.Errorf("initdb: %w (may the account postgres enter %s?)", err, g.folder)
	case err != nil:
		err = fmt.Errorf("initdb: %w\n%s", err, out)
	}
	if err != nil {
		return nil, errors.Join(err, g.close())
	}
	return g, nil
})

func runAs(ctx context.Context, account *credential, folder, program string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.SysProcAttr = asAccount(account)
	cmd.Dir = folder
	return cmd.CombinedOutput()
}

// StartStandby starts a standby of a server from StartPostgres. The caller stops it before the
// primary.
func StartStandby(ctx context.Context, primary *Server) (*Server, error) {
	initdb, err := lookPostgres("initdb") // its directory has the same server program as the primary's
	if err != nil {
		return nil, err
	}
	basebackup, err := lookPostgres("pg_basebackup")
	if err != nil {
		return nil, err
	}
	account, err := unprivileged()
	if err != nil {
		return nil, err
	}
	s, err := start(ctx, kind{
		name: "postgres",
		prepare: func(folder string, port int) ([]string, error) {
			out, err := runAs(ctx, account, folder, basebackup, "-D", filepath.Join(folder, "data"), "-R", "-c", "fast", "-N",
				"-h", "127.0.0.1", "-p", strconv.Itoa(primary.port), "-U", "postgres")
			if err != nil {
				return nil, fmt.Errorf("pg_basebackup: %w\n%s", err, out)
			}
			// PostgreSQL refuses a data directory that other users can access.
			if err := os.Chmod(filepath.Join(folder, "data"), 0o700); err != nil {
				return nil, err
			}
			return append([]string{filepath.Join(filepath.Dir(initdb), "postgres")}, postgresArgs(folder, port, PostgresOptions{})...), nil
		},
		ready:    readyAtSocket,
		account:  account,
		family:   true,
		shutdown: syscall.SIGINT,
	})
	if err != nil {
		return nil, err
	}
	s.locate()
	return s, nil
}

// locate sets the addresses of a server that uses PostgreSQL's protocol.
func (s *Server) locate() {
	s.URL = "postgres://postgres@" + s.Addr + "/postgres?sslmode=disable"
	s.Socket = filepath.Join(s.guard.folder, ".s.PGSQL."+strconv.Itoa(s.port))
}

func postgresArgs(folder string, port int, opts PostgresOptions) []string {
	args := []string{
		"-D", filepath.Join(folder, "data"), "-k", folder, "-p", strconv.Itoa(port),
		"-c", "listen_addresses=127.0.0.1",
		"-c", "max_connections=500", // a test opens many clients
		"-c", "shared_buffers=32MB",
		"-c", "dynamic_shared_memory_type=mmap", // in the data directory, so that it is removed with it
		// Commits reach the kernel, so they survive a killed server without an fsync.
		"-c", "fsync=off",
	}
	return append(args, opts.Args...)
}

// lookPostgres finds a PostgreSQL program. Debian installs the server's programs outside PATH, in a
// directory for each version.
func lookPostgres(program string) (string, error) {
	const install = "apt-get install postgresql, brew install postgresql, or your system's package of PostgreSQL 14 or later"
	path, err := lookPath(install, program)
	if err == nil {
		return path, nil
	}
	found, globErr := filepath.Glob("/usr/lib/postgresql/*/bin/" + program)
	if globErr != nil || len(found) == 0 {
		return "", err
	}
	version := func(path string) int {
		n, _ := strconv.Atoi(strings.Split(path, "/")[4]) // a name that is not a number sorts last
		return n
	}
	return slices.MaxFunc(found, func(a, b string) int { return version(a) - version(b) }), nil
}

// unprivileged returns the user for PostgreSQL and PgBouncer, which refuse to run as root. It
// returns nil if this program is not root.
func unprivileged() (*credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil //nolint:nilnil // as documented
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return nil, fmt.Errorf("servertest: this program is run by root, and the server refuses that: %w", err)
	}
	uid, err := strconv.ParseUint(u.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
	if err = errors.Join(err, gidErr); err != nil {
		return nil, fmt.Errorf("servertest: the account postgres: %w", err)
	}
	return &credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
}

// readyAtSocket returns nil if a server is ready at the only socket in its directory.
func readyAtSocket(ctx context.Context, folder string) error {
	sockets, err := filepath.Glob(filepath.Join(folder, ".s.PGSQL.*[0-9]"))
	if err != nil || len(sockets) != 1 {
		return errors.Join(err, fmt.Errorf("it has %d sockets yet", len(sockets)))
	}
	port := strings.TrimPrefix(filepath.Ext(sockets[0]), ".")
	return pingPostgres(ctx, folder, port)
}

// pingPostgres logs in. For a local process, pass its directory as the host: only that server can
// reply at the Unix socket there, and it opens its TCP port first.
func pingPostgres(ctx context.Context, host, port string) error {
	query := url.Values{"host": {host}, "port": {port}, "sslmode": {"disable"}}
	db, err := sql.Open("pgx", "postgres://postgres@/postgres?"+query.Encode())
	if err != nil {
		return fmt.Errorf("%w: import internal/test/servertest/pgtest or pgx's stdlib: %w", errNoDriver, err)
	}
	defer db.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := db.Conn(ctx)
	if err == nil {
		return conn.Close()
	}
	const cannotConnectNow = "57P03" // the server is starting, stopping or recovering
	if refusal, ok := errors.AsType[postgresError](err); ok && refusal.SQLState() != cannotConnectNow {
		return nil // a running server's configuration refuses this login
	}
	return err
}

// postgresError is an error that the server has sent.
type postgresError interface {
	error
	SQLState() string
}

// givenPostgres connects to an external server, so that a wrong address fails early with a clear
// error.
func givenPostgres(ctx context.Context, rawURL string) (*Server, error) {
	const name = "servertest: LOCKER_TEST_POSTGRES"
	u, err := url.Parse(rawURL)
	if err != nil || u.Host == "" || u.Scheme != "postgres" && u.Scheme != "postgresql" {
		return nil, errors.New(name + " is not a URL of the form postgres://[user:password@]host:port/database")
	}
	addr := u.Host
	if u.Port() == "" {
		addr = net.JoinHostPort(u.Hostname(), "5432")
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%s names a server that cannot be reached: %w", name, err)
	}
	return &Server{URL: rawURL, Addr: addr, kind: kind{name: "postgres"}}, conn.Close()
}
