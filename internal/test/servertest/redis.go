package servertest

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// RedisOptions configures a Redis. Setting any field selects a private server.
type RedisOptions struct {
	Private  bool     // ignore LOCKER_TEST_REDIS, because the test injects faults
	Password string   // require this password
	TLS      bool     // require TLS
	Args     []string // extra arguments, such as "--maxmemory", "1mb"
}

// StartRedis returns the server named by LOCKER_TEST_REDIS if that is set and the options are zero.
// Otherwise it starts a private Redis or Valkey. The caller stops it.
func StartRedis(ctx context.Context, opts RedisOptions) (*Server, error) {
	private := opts.Private || opts.Password != "" || opts.TLS || len(opts.Args) > 0
	if given := os.Getenv("LOCKER_TEST_REDIS"); given != "" && !private {
		return givenRedis(ctx, given)
	}
	program, err := lookPath("apt-get install redis-server, brew install redis, or your system's package of Redis or Valkey",
		"redis-server", "valkey-server")
	if err != nil {
		return nil, err
	}
	var cert certificate
	if opts.TLS {
		if cert, err = newCertificate(); err != nil {
			return nil, err
		}
	}
	s, err := start(ctx, kind{
		name: "redis",
		prepare: func(folder string, port int) ([]string, error) {
			command := append([]string{program}, redisArgs(folder, port, opts)...)
			if !opts.TLS {
				return command, nil
			}
			return command, cert.write(certFile(folder), keyFile(folder))
		},
		ready: func(ctx context.Context, folder string) error {
			return pingRedis(ctx, "unix", redisSocket(folder), opts.Password)
		},
	})
	if err != nil {
		return nil, err
	}
	u := url.URL{Scheme: "redis", Host: s.Addr}
	if opts.TLS {
		u.Scheme = "rediss"
		s.TLS = &tls.Config{RootCAs: cert.pool, MinVersion: tls.VersionTLS12}
	}
	if opts.Password != "" {
		u.User = url.UserPassword("", opts.Password)
	}
	s.URL, s.Socket = u.String(), redisSocket(s.guard.folder)
	return s, nil
}

// SkipRecovery adds skip_recovery to a URL of Redis, so that Open does not wait for a server that has just
// started. It returns any other URL unchanged.
func SkipRecovery(rawURL string) string {
	switch {
	case !strings.HasPrefix(rawURL, "redis") && !strings.HasPrefix(rawURL, "valkey"):
		return rawURL
	case strings.Contains(rawURL, "?"):
		return rawURL + "&skip_recovery=true"
	}
	return rawURL + "?skip_recovery=true"
}

func redisSocket(folder string) string { return filepath.Join(folder, "redis.sock") }
func certFile(folder string) string    { return filepath.Join(folder, "cert.pem") }
func keyFile(folder string) string     { return filepath.Join(folder, "key.pem") }

func redisArgs(folder string, port int, opts RedisOptions) []string {
	args := []string{
		"--bind", "127.0.0.1",
		"--unixsocket", redisSocket(folder),
		"--dir", filepath.Join(folder, "data"),
		"--save", "",
		// Writes reach the kernel before the reply, so they survive a killed server without an
		// fsync.
		"--appendonly", "yes",
		"--appendfsync", "no",
	}
	if opts.TLS {
		args = append(args, "--port", "0", "--tls-port", strconv.Itoa(port), "--tls-auth-clients", "no",
			"--tls-cert-file", certFile(folder), "--tls-key-file", keyFile(folder), "--tls-ca-cert-file", certFile(folder))
	} else {
		args = append(args, "--port", strconv.Itoa(port))
	}
	if opts.Password != "" {
		args = append(args, "--requirepass", opts.Password)
	}
	return append(args, opts.Args...)
}

// pingRedis checks that a server is ready. For a local process, use the Unix socket in its
// directory: only that server can reply there, and it opens its other ports first or exits.
//
// It sends lines of text, as one would in telnet, so that a single server needs no [RedisDriver].
func pingRedis(ctx context.Context, network, addr, password string) error {
	conn, err := dialRedis(ctx, network, addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	commands := []string{"PING"}
	if password != "" {
		commands = []string{"AUTH " + strconv.Quote(password), "PING"}
	}
	replies := bufio.NewReader(conn)
	for _, command := range commands {
		if _, err := fmt.Fprintf(conn, "%s\r\n", command); err != nil {
			return err
		}
		reply, err := replies.ReadString('\n')
		if err != nil {
			return err
		}
		// Other errors come from a running server's configuration, such as a replica without its
		// primary.
		if strings.HasPrefix(reply, "-LOADING") {
			return errors.New(strings.TrimSpace(reply))
		}
	}
	return nil
}

// givenRedis connects to an external server, so that a wrong address fails early with a clear error.
func givenRedis(ctx context.Context, rawURL string) (*Server, error) {
	const name = "servertest: LOCKER_TEST_REDIS"
	u, err := url.Parse(rawURL)
	if err != nil || u.Host == "" || u.Scheme != "redis" && u.Scheme != "rediss" {
		return nil, errors.New(name + " is not a URL of the form redis://[user:password@]host:port[/database]")
	}
	addr := u.Host
	if u.Port() == "" {
		addr = net.JoinHostPort(u.Hostname(), "6379")
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("%s names a server that cannot be reached: %w", name, err)
	}
	return &Server{URL: rawURL, Addr: addr, kind: kind{name: "redis"}}, conn.Close()
}
