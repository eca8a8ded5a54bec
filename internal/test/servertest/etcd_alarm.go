package servertest

import (
	"context"
	"net/http"
)

// EtcdAlarm returns functions that raise and clear the alarm with which a full etcd refuses writes.
// The alarm applies to the member's whole cluster.
func EtcdAlarm(member *Server) (raise, disarm func(context.Context) error) {
	api := etcdAPI{scheme: "http", addr: member.Addr, tls: member.TLS}
	if member.TLS != nil {
		api.scheme = "https"
	}
	alarm := func(action string) func(context.Context) error {
		return func(ctx context.Context) error {
			status, err := api.status(ctx)
			if err != nil {
				return err
			}
			request := map[string]string{"action": action, "alarm": "NOSPACE", "memberID": status.Header.Member}
			_, err = api.send(ctx, http.MethodPost, "/v3/maintenance/alarm", request)
			return err
		}
	}
	return alarm("ACTIVATE"), alarm("DEACTIVATE")
}
