package redisbackend

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/locker/locker/internal/backend/urlparam"
)

// ignoredParams tune other Redis clients. They are accepted so that an application's REDIS_URL works
// unchanged. None of them selects a server, a key or a level of security.
var ignoredParams = strings.Fields(`
	protocol max_retries min_retry_backoff max_retry_backoff dialer_retries
	read_timeout write_timeout context_timeout_enabled read_buffer_size write_buffer_size
	disable_identity identity_suffix pool_fifo pool_timeout min_idle_conns max_idle_conns
	max_active_conns max_concurrent_dials pipeline_pool_size pipeline_min_idle_conns
	pipeline_read_buffer_size pipeline_write_buffer_size conn_max_idle_time idle_timeout
	conn_max_lifetime max_conn_age conn_max_lifetime_jitter conn_max_lifetime_reap_interval
	max_redirects read_only route_by_latency route_randomly failing_timeout_seconds
	decode_responses encoding socket_timeout socket_keepalive retry_on_timeout
	health_check_interval max_connections timeout family`)

// paramAliases maps other clients' parameter names to ours.
var paramAliases = map[string]string{
	"socket_connect_timeout": "dial_timeout",
	"sentinel_username":      "sentinel_user",
	"ssl":                    "tls",
	"ssl_ca_certs":           "ca",
	"ssl_certfile":           "cert",
	"ssl_keyfile":            "key",
}

func (t *target) parseParams(u *url.URL) error {
	query := url.Values{}
	for param, values := range u.Query() {
		if param != "addr" && !slices.Contains(ignoredParams, param) { // parseHosts reads addr
			param = cmp.Or(paramAliases[param], param)
			query[param] = append(query[param], values...)
		}
	}
	t.redis.Username = u.User.Username()
	t.redis.Password, _ = u.User.Password()
	twoUsers := t.redis.Username != "" && query.Has("username")
	twoPasswords := t.redis.Password != "" && query.Has("password")
	if twoUsers || twoPasswords {
		return errors.New("the URL has credentials both before the host and as parameters")
	}
	if err := t.params().Parse(query); err != nil {
		return err
	}
	if u.Scheme == t.secure && !t.useTLS {
		return fmt.Errorf("a URL parameter turns TLS off, but %s:// requires it", u.Scheme)
	}
	return nil
}

func (t *target) params() urlparam.Set {
	params := urlparam.Set{
		"db":             urlparam.Int(&t.redis.DB, 0),
		"username":       urlparam.String(&t.redis.Username),
		"password":       urlparam.String(&t.redis.Password),
		"client_name":    urlparam.String(&t.redis.ClientName),
		"pool_size":      urlparam.Int(&t.redis.PoolSize, 1),
		"dial_timeout":   urlparam.Duration(&t.redis.DialTimeout),
		"prefix":         urlparam.String(&t.opts.Prefix),
		"retention":      urlparam.Duration(&t.opts.Retention),
		"allow_eviction": urlparam.Bool(&t.opts.AllowEviction),
		"tls":            urlparam.Bool(&t.useTLS),
		"ssl_cert_reqs":  t.parseCertReqs,
	}
	t.tls.AddTo(params)
	if t.kind == kindRedlock {
		params["quarantine"] = urlparam.Duration(&t.quarantine)
		params["durable"] = urlparam.Bool(&t.durable)
	} else {
		params["replicas"] = urlparam.Int(&t.opts.Replicas, 0)
		params["skip_recovery"] = urlparam.Bool(&t.opts.SkipRecovery)
	}
	if t.kind == kindSentinel {
		params["sentinel_user"] = urlparam.String(&t.sentinelUser)
		params["sentinel_password"] = urlparam.String(&t.sentinelPassword)
	}
	return params
}

// parseCertReqs reads redis-py's form of skip_verify.
func (t *target) parseCertReqs(value string) error {
	value = strings.TrimPrefix(strings.ToLower(value), "cert_")
	if !slices.Contains([]string{"none", "optional", "required"}, value) {
		return errors.New("must be none, optional or required")
	}
	t.tls.SkipVerify = value == "none"
	return nil
}
