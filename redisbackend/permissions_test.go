package redisbackend_test

import (
	"context"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest/redistest"
)

// The permissions in docs/redis.md are sufficient.
func TestLimitedRights(t *testing.T) {
	t.Parallel()
	server := start(t)
	rights := "user app on >s3cret ~locker:* &locker:* -@all +eval +evalsha +subscribe +publish +select +ping +info +time +get " +
		"+set +pexpire +@sortedset +scan +wait +client|setname"
	args := make([]any, 0, 40)
	args = append(args, "acl", "setuser")
	for right := range strings.FieldsSeq(strings.TrimPrefix(rights, "user ")) {
		args = append(args, right)
	}
	if err := direct(t, server).Do(t.Context(), args...).Err(); err != nil {
		t.Fatal(err)
	}
	l := redistest.Open(t, "redis://app:s3cret@"+server.Addr+"/1?client_name=billing", locker.Config{})
	req := request("k")
	req.Lost = func(locker.Reason) {}
	lease := acquire(t, l, req)
	if _, err := l.Extend(t.Context(), lease); err != nil {
		t.Error(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	left := request("k")
	waiting := wait(ctx, t, l, left, 1)
	cancel()
	<-waiting
	release(t, l, cleanUp(left))
	next := wait(t.Context(), t, l, request("k"), 1)
	subscribed(t, server.Addr, 1)
	for held, err := range l.List(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Break(t.Context(), held); err != nil {
			t.Error(err)
		}
	}
	release(t, l, granted(t, next, l.Capabilities().Fallback).lease)
	if err := l.Forget(t.Context(), "k"); err != nil {
		t.Error(err)
	}
	passOn(t, "redis://app:s3cret@"+server.Addr+"/1", 4, 50)
	if refused, err := direct(t, server).Do(t.Context(), "acl", "log").Slice(); err != nil || len(refused) > 0 {
		t.Errorf("the server has refused %v, %v", refused, err)
	}
}
