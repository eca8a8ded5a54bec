//go:build !noetcd

package command

// The tag noetcd leaves out etcd's client and gRPC, for a smaller program that starts faster.
import _ "github.com/locker/locker/etcdbackend"
