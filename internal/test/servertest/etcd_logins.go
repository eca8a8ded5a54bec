package servertest

import (
	"io"
	"net/http"
	"regexp"
	"strconv"
	"testing"
)

var etcdLoginsMetric = regexp.MustCompile(`(?m)^grpc_server_started_total\{grpc_method="Authenticate".*\} (\d+)$`)

// EtcdLogins returns how many logins the members have received since they started. They must not use TLS.
func EtcdLogins(tb testing.TB, members ...*Server) (sum int) {
	tb.Helper()
	for _, member := range members {
		req, err := http.NewRequestWithContext(tb.Context(), http.MethodGet, "http://"+member.Addr+"/metrics", nil)
		Must(tb, err)
		req.Close = true
		resp, err := http.DefaultClient.Do(req)
		Must(tb, err)
		metrics, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		Must(tb, err)
		if match := etcdLoginsMetric.FindSubmatch(metrics); match != nil { // it appears with the first login
			logins, err := strconv.Atoi(string(match[1]))
			Must(tb, err)
			sum += logins
		}
	}
	return sum
}
