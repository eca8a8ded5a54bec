package keepalive

import (
	"context"
	"errors"
	"strconv"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Send renews each lease once. It must run as an [rpc.Attempt].
//
// The server ends a stream at the first lease whose key the user may not access. Send then renews
// the remaining leases on another stream. Leases that were recently denied go last and fail
// together, so that they do not cost a stream each with every renewal.
func (s *Sender) Send(ctx context.Context, ids []clientv3.LeaseID) ([]Reply, error) {
	var allowed, denied []clientv3.LeaseID
	for _, id := range ids {
		if s.denied.Has(nameOf(id)) {
			denied = append(denied, id)
		} else {
			allowed = append(allowed, id)
		}
	}
	byID := make(map[clientv3.LeaseID]Reply, len(ids))
	pending := append(allowed, denied...)
	for len(pending) > 0 {
		replies, err := s.sendAll(ctx, pending)
		if err != nil && !isDenied(err) {
			return nil, err
		}
		for i, reply := range replies {
			byID[pending[i]] = reply
		}
		pending = pending[len(replies):]
		failed := len(pending)
		if failed > len(denied) { // the first one is newly denied
			s.denied.Add(nameOf(pending[0]))
			failed = 1
		}
		for _, id := range pending[:failed] {
			byID[id] = Reply{Err: err}
		}
		pending = pending[failed:]
	}
	replies := make([]Reply, len(ids))
	for i, id := range ids {
		replies[i] = byID[id]
	}
	return replies, nil
}

func nameOf(id clientv3.LeaseID) string { return strconv.FormatInt(int64(id), 16) }

func isDenied(err error) bool { return errors.Is(err, rpctypes.ErrPermissionDenied) }
