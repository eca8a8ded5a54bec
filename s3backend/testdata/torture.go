// TestTorture adds this file to the torture command, whose module must not depend on the AWS SDK.

package main

import (
	"context"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/s3backend"
)

func init() {
	allBackends = append(allBackends, starter{name: "s3", start: func(ctx context.Context, _ time.Duration) (*target, error) {
		t, err := single(servertest.StartS3(ctx))
		if err == nil {
			t.url, t.keeps = t.url+"&poll=200ms", true
		}
		return t, err
	}})
}
