package rpc

import (
	"errors"
	"reflect"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The application may call SetEndpoints on its client at any time, and AutoSyncInterval does so too. Two
// calls that a Conn needs are not safe meanwhile:
//
//   - gRPC's ResetConnectBackoff ranges over a map that SetEndpoints changes, which can crash the process.
//     See https://github.com/grpc/grpc-go/pull/9155.
//   - The client's Dial reads the endpoints without their mutex.
//
// Nothing else makes the application's client redial, or reaches one endpoint with its settings. So a
// Conn holds that mutex during those calls, although the client does not export it.

var errClientVersion = errors.New("this version of go.etcd.io/etcd/client/v3 is not supported; " +
	"upgrade locker, or use the version in locker's go.mod")

// endpointsMutex returns the mutex that SetEndpoints holds until gRPC has applied the change.
func endpointsMutex(client *clientv3.Client) (*sync.RWMutex, error) {
	field := reflect.ValueOf(client).Elem().FieldByName("epMu")
	if !field.IsValid() || field.Type() != reflect.TypeFor[*sync.RWMutex]() {
		return nil, errClientVersion
	}
	return (*sync.RWMutex)(field.UnsafePointer()), nil
}
