// Package mysql registers the URL schemes mysql and mariadb, which open [sqlbackend] with
// github.com/go-sql-driver/mysql:
//
//	mysql://user:password@host:3306/database?tls=true
//
// The [manual] describes the parameters table, ddl, poll and max_conns. A URL also takes user,
// password, socket, timeout (5 s to connect) and the driver's options. It cannot set system
// variables. They are an error, except for a few that are ignored, such as time_zone and sql_mode.
//
// A URL with a socket must have no host, or localhost, because frameworks disagree about which of the two counts.
//
// # TLS
//
// The parameter ssl-mode takes MySQL's values, and is PREFERRED by default: a connection uses TLS if
// the server offers it. On a socket the default is DISABLED. Only VERIFY_CA, which needs ca, and
// VERIFY_IDENTITY verify the server.
//
// A login without TLS may fetch the server's RSA key. So allowPublicKeyRetrieval=false is an error
// unless the URL requires TLS, or has a socket or the driver's serverPubKey.
//
// The parameters ca, cert, key, server_name and skip_verify turn TLS on. With ca or cert, the
// server's certificate is verified in any mode unless you set skip_verify. That can be stricter than
// your framework. If the certificate does not name the host, use ssl-mode=VERIFY_CA.
//
// # Parameters of frameworks
//
// These parameters of Prisma, SQLAlchemy, Rails and Node are aliases:
//
//   - unix_socket and socketPath mean socket.
//   - username means user.
//   - connect_timeout and connection_timeout mean timeout in seconds, unless that is given too.
//     A value of 0 leaves the default.
//   - ssl_ca, sslca, and sslcert without sslkey mean ca.
//   - ssl_cert and ssl_key, or sslcert and sslkey, mean cert and key.
//   - ssl_mode means ssl-mode.
//
// These select an ssl-mode:
//
//   - VERIFY_IDENTITY: sslaccept=strict, ssl={"rejectUnauthorized":true}, or true for ssl,
//     sslverify, ssl_verify_cert, ssl_verify_identity or ssl_check_hostname.
//   - VERIFY_CA: ssl_check_hostname=false.
//   - REQUIRED: sslaccept=accept_invalid_certs or ssl={"rejectUnauthorized":false}.
//   - DISABLED: ssl=false or ssl_disabled=true.
//
// Other values of these TLS settings, such as "ssl=Amazon RDS", are errors. Replace the parameter
// with ssl-mode.
//
// The frameworks' other parameters that can select a server, a database or a level of security are
// errors, such as host, read_default_file, init_command, flags and sslidentity. So are Rails's
// strict=true, and its timeout=5000, which has no unit.
//
// [manual]: https://github.com/locker/locker/blob/main/docs/sql.md#url-parameters
package mysql

import (
	"cmp"
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	driver "github.com/go-sql-driver/mysql"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/urlparam"
	"github.com/locker/locker/sqlbackend"
	"github.com/locker/locker/sqlbackend/internal/opener"
)

func init() {
	backend.Register("mysql", open)
	backend.Register("mariadb", open)
}

func open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	settings, params := opener.New(cfg.Logger)
	config, err := parseURL(cfg.URL, params)
	if err != nil {
		return nil, err
	}
	config.DialFunc = cfg.Dial
	config.Logger = &driver.NopLogger{}
	config.InterpolateParams = true // one round trip per statement
	wait := strconv.Itoa(int(opener.LockWait.Round(time.Second).Seconds()))
	config.Params = map[string]string{"autocommit": "1", "lock_wait_timeout": wait, "innodb_lock_wait_timeout": wait}
	connector, err := driver.NewConnector(config)
	if err != nil {
		return nil, err
	}
	bounded := boundedConnector{
		Connector:  connector,
		timeout:    cmp.Or(config.Timeout, opener.ConnectTimeout),
		prefersTLS: prefersTLS(config),
	}
	return settings.Open(ctx, bounded, sqlbackend.MySQL)
}

// selectsTCP reports whether a host makes MySQL's C library ignore a socket. Even 127.0.0.1 does, and
// it can be a tunnel to another server.
func selectsTCP(host string) bool {
	return host != "" && !strings.EqualFold(host, "localhost")
}

// boundedConnector limits the handshake too. The driver's own timeout covers only the dial.
type boundedConnector struct {
	sqldriver.Connector
	timeout    time.Duration
	prefersTLS bool // the URL does not require it, so an error may advise turning it off
}

func (c boundedConnector) Connect(ctx context.Context) (sqldriver.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	conn, err := c.Connector.Connect(ctx)
	if err != nil && c.prefersTLS {
		return nil, explainHandshake(err)
	}
	return conn, err
}

// loginRefusals are the error numbers with which a running server turns a client away.
var loginRefusals = []uint16{
	1040, // ER_CON_COUNT_ERROR
	1044, // ER_DBACCESS_DENIED_ERROR
	1045, // ER_ACCESS_DENIED_ERROR
	1129, // ER_HOST_IS_BLOCKED
	1130, // ER_HOST_NOT_PRIVILEGED
	1135, // ER_CANT_CREATE_THREAD
	1203, // ER_TOO_MANY_USER_CONNECTIONS
	1226, // ER_USER_LIMIT_REACHED
	1698, // ER_ACCESS_DENIED_NO_PASSWORD_ERROR
	1820, // ER_MUST_CHANGE_PASSWORD
	1862, // ER_MUST_CHANGE_PASSWORD_LOGIN
	3118, // MySQL's ER_ACCOUNT_HAS_BEEN_LOCKED
	3955, // MySQL's ER_USER_ACCESS_DENIED_FOR_USER_ACCOUNT_BLOCKED_BY_PASSWORD_LOCK
	4150, // MariaDB's ER_USER_IS_BLOCKED
	4151, // MariaDB's ER_ACCOUNT_HAS_BEEN_LOCKED
}

// LoginRefused implements [opener.Connector].
func (boundedConnector) LoginRefused(err error) bool {
	reply, ok := errors.AsType[*driver.MySQLError](err)
	return ok && slices.Contains(loginRefusals, reply.Number)
}

func parseURL(u *url.URL, params urlparam.Set) (*driver.Config, error) {
	var socket, user, password string
	var security tlsParams
	var connectTimeout time.Duration
	params["connect_timeout"] = durationOrZero(&connectTimeout)
	params["socket"] = urlparam.String(&socket)
	params["user"] = urlparam.String(&user)
	params["password"] = urlparam.String(&password)
	security.addTo(params)
	config, err := parseQuery(u.Query(), params)
	if err != nil {
		return nil, err
	}
	config.Timeout = cmp.Or(config.Timeout, connectTimeout)
	addrs := urlparam.Addrs(u, "3306")
	config.Net = "tcp"
	config.Addr = addrs[0]
	urlPassword, _ := u.User.Password()
	config.User = cmp.Or(u.User.Username(), user)
	config.Passwd = cmp.Or(urlPassword, password)
	config.DBName = strings.Trim(u.Path, "/")
	twoUsers := user != "" && u.User.Username() != ""
	twoPasswords := password != "" && urlPassword != ""
	switch {
	case twoUsers, twoPasswords:
		return nil, errors.New("the URL has credentials both before the host and as parameters")
	case len(addrs) > 1:
		return nil, errors.New("the URL has several hosts: name only the primary")
	case config.DBName == "":
		return nil, errors.New("the URL has no database: write mysql://user:password@host/database")
	case strings.Contains(config.DBName, "="):
		return nil, errors.New("the database name contains a parameter: start the parameters with ?")
	case socket != "" && selectsTCP(u.Hostname()):
		return nil, errors.New("the URL has both a socket and a host, which can be two servers: " +
			"remove the host to keep today's locks, or remove the socket in all processes at once")
	case socket != "":
		config.Net = "unix"
		config.Addr = withoutParentheses(socket)
	case u.Host == "":
		return nil, errors.New("the URL has no host and no socket parameter")
	}
	return config, security.apply(config)
}

// durationOrZero also accepts 0, which means no limit to other clients. Here it leaves the default.
func durationOrZero(to *time.Duration) urlparam.Parser {
	return func(value string) error {
		if value == "0" {
			return nil
		}
		return urlparam.Duration(to)(value)
	}
}

// withoutParentheses reads a path that may be written as in Prisma's socket=(/run/mysqld.sock).
func withoutParentheses(path string) string {
	if strings.HasPrefix(path, "(") && strings.HasSuffix(path, ")") {
		return path[1 : len(path)-1]
	}
	return path
}

// parseQuery takes this package's parameters and leaves the rest to the driver.
func parseQuery(query url.Values, params urlparam.Set) (*driver.Config, error) {
	translated, err := translate(query)
	if err != nil {
		return nil, err
	}
	rest, err := params.Take(translated)
	if err != nil {
		return nil, err
	}
	// The driver's errors quote a value but not its name, and it sends unknown parameters as SQL.
	for _, name := range slices.Sorted(maps.Keys(rest)) {
		if name != "strict" { // the driver panics on this one
			config, err := driver.ParseDSN("/?" + url.Values{name: rest[name]}.Encode())
			if err != nil {
				return nil, fmt.Errorf("URL parameter %s has an invalid value", urlparam.Quote(query, name))
			}
			if len(config.Params) == 0 {
				continue
			}
		}
		return nil, fmt.Errorf("unsupported URL parameter %s (supported: %s, and go-sql-driver/mysql's options)",
			urlparam.Quote(query, name), strings.Join(slices.Sorted(maps.Keys(params)), ", "))
	}
	return driver.ParseDSN("/?" + rest.Encode())
}
