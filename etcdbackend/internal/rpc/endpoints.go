package rpc

import (
	"reflect"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The application may call SetEndpoints on its client at any time, and AutoSyncInterval does so too. Two
// calls that a Conn needs are not safe meanwhile:
//
//   - gRPC's ResetConnectBackoff ranges over a map that SetEndpoints changes, which can crash the process.
//   - The client's Dial reads the endpoints without their mutex.
//
// Nothing else makes the application's client redial, or reaches one endpoint with its settings. So a
// Conn holds that mutex during those calls, although the client does not export it.

// maxEndpointsHold limits that hold. If a later version of Dial takes the mutex itself, a waiting
// SetEndpoints would otherwise block both for good.
const maxEndpointsHold = time.Second

// endpointsMutex returns the mutex that SetEndpoints holds until gRPC has applied the change. It returns
// nil if this version of the client has none.
func endpointsMutex(client *clientv3.Client) *sync.RWMutex {
	field := reflect.ValueOf(client).Elem().FieldByName("epMu")
	if !field.IsValid() || field.Type() != reflect.TypeFor[*sync.RWMutex]() {
		return nil
	}
	return (*sync.RWMutex)(field.UnsafePointer())
}

// holdEndpoints makes SetEndpoints wait until release is called. It reports whether it could.
func (c *Conn) holdEndpoints() (release func(), ok bool) {
	mu := endpointsMutex(c.client)
	if mu == nil {
		return func() {}, false
	}
	mu.RLock()
	unlock := sync.OnceFunc(mu.RUnlock)
	limit := time.AfterFunc(maxEndpointsHold, unlock)
	return func() {
		limit.Stop()
		unlock()
	}, true
}
