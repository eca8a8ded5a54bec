package job_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

func TestRecordHasOnlyTheHostOfAURL(t *testing.T) {
	_, badPassword := url.Parse("postgres://app:" + strings.ToUpper("secret") + "/1@db/app")
	padding := strings.Repeat("x", 230)
	for _, tc := range []struct {
		err  error
		want string
	}{
		{errors.New("dial postgres://app:SECRET@db:5432/app?password=SECRET: refused"), "dial postgres://db:5432: refused"},
		{errors.New("(https://SECRET@[::1]:80#SECRET), redis://:SECRET@a:1,b:2/0."), "(https://[::1]:80), redis://a:1,b:2."},
		{errors.New("s3://bucket/SECRET file:///SECRET"), "s3://bucket file://"},
		{errors.New("amqp://app:SECRET@SECRET@mq amqp://app:1/SECRET@mq amqp://app:1#SECRET@mq"), "amqp://mq amqp:// amqp://"},
		{errors.New("jdbc:sqlserver://db;password=SECRET failed"), "jdbc:sqlserver:// failed"},
		{errors.New(`{"url":"https://api/SECRET","code":5}`), `{"url":"https://api","code":5}`},
		{errors.New(padding + " https://app:SECRET-SECRET-SECRET@api"), padding + " https://api"},
		{errors.New("open /srv/a?b: mail me@example.com"), "open /srv/a?b: mail me@example.com"},
		{&url.Error{Op: "Post", URL: `https://api/SECRET?q=a "b" &key=SECRET`, Err: errWork}, `Post "https://api": work failed`},
		{&url.Error{Op: "Get", URL: "api/v1?key=SECRET", Err: errWork}, `Get "": work failed`},
		{badPassword, `parse "postgres://": invalid port after host`},
	} {
		onSite(t, func(t *testing.T, s *site) {
			failing := func(context.Context, *job.Run) error { return tc.err }
			s.do(job.Job{Work: failing}, tc.err) // the caller gets the whole error
			s.do(job.Job{Recover: failing, Work: succeed}, tc.err)
			equal(t, "error", s.status().Last.Error, tc.want)
			rec, err := s.host.ReadRecord(t.Context(), key)
			servertest.Must(t, err)
			equal(t, "a secret in "+string(rec.Value), strings.Contains(string(rec.Value), "SECRET"), false)
		})
	}
}

func TestURLInAnOlderRecordIsRemoved(t *testing.T) {
	padding := strings.Repeat("x", 241)
	for stored, want := range map[string]string{
		`Get "https://api/v1?key=SECRET": EOF`: `Get "https://api": EOF`,
		padding + " https://SECRET":            padding + " https://", // cut off before the @
	} {
		onSite(t, func(t *testing.T, s *site) {
			value := fmt.Appendf(nil, `{"version":1,"last":%[1]s,"last_failure":%[1]s}`+"\n", fmt.Sprintf(`{"outcome":"failed","error":%q}`, stored))
			records := s.store.Locker()
			_, err := records.ClaimRecord(t.Context(), key, 1)
			servertest.Must(t, errors.Join(err, records.WriteRecord(t.Context(), locker.Record{Key: key, Token: 1, Value: value})))
			equal(t, "error", s.status().LastFailure.Error, want)
			s.next()
			rec, err := records.ReadRecord(t.Context(), key)
			servertest.Must(t, err)
			equal(t, "a secret after the next run", strings.Contains(string(rec.Value), "SECRET"), false)
		})
	}
}
