//go:build !noshared

package peer

import "github.com/locker/locker"

func withShared() locker.Option { return locker.WithShared() }
