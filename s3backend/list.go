package s3backend

import (
	"context"
	"crypto/sha256"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"golang.org/x/sync/errgroup"

	"github.com/locker/locker/casbackend"
)

// A listing does not include the records, so each object takes a request of its own.
const (
	cleanupBatch  = 32
	parallelReads = 8
)

// A cursor is one of these prefixes and its value.
const (
	byToken = "token:" // a continuation token
	byName  = "name:"  // the name after which to start, which directory buckets do not support
)

func (s *store) List(ctx context.Context, cursor string) ([]casbackend.Entry, string, error) {
	page, err := s.list(ctx, cursor)
	if err != nil {
		return nil, "", err
	}
	entries, err := s.readAll(ctx, slices.DeleteFunc(page.objects, listedAsReleased))
	return entries, page.next, err
}

func listedAsReleased(o types.Object) bool { return o.Size != nil && isReleased(*o.Size) }

// Expired examines the old objects that were released, and then a random sample of the other old
// ones, so that job records, which stay forever, cannot hide the locks of crashed holders.
func (s *store) Expired(ctx context.Context, age time.Duration) ([]casbackend.Entry, error) {
	if !s.cleanup {
		return nil, nil
	}
	page, err := s.list(ctx, "")
	if err != nil {
		return nil, err
	}
	if page.next != "" {
		later, err := s.list(ctx, byName+max(page.last, s.name(strconv.Itoa(rand.Int()))))
		if isUnsupported(err) {
			later, err = s.list(ctx, page.next)
		}
		if err != nil {
			return nil, err
		}
		page.objects = append(page.objects, later.objects...)
	}
	old := slices.DeleteFunc(page.objects, func(o types.Object) bool { return page.now.Sub(aws.ToTime(o.LastModified)) <= age })
	rand.Shuffle(len(old), func(i, j int) { old[i], old[j] = old[j], old[i] })
	released := slices.DeleteFunc(slices.Clone(old), func(o types.Object) bool { return !listedAsReleased(o) })
	old = append(released, slices.DeleteFunc(old, listedAsReleased)...)
	entries, err := s.readAll(ctx, old[:min(len(old), cleanupBatch)])
	return slices.DeleteFunc(entries, func(e casbackend.Entry) bool { return e.Now.Sub(e.Written) <= e.TTL+age }), err
}

type listing struct {
	objects []types.Object // of keys only
	last    string         // the name of the last object of any kind
	next    string         // the cursor of the next page
	now     time.Time
}

func (s *store) list(ctx context.Context, cursor string) (page listing, _ error) {
	in := &s3.ListObjectsV2Input{Bucket: &s.bucket, Prefix: &s.dir}
	if token, ok := strings.CutPrefix(cursor, byToken); ok {
		in.ContinuationToken = &token
	} else if name, ok := strings.CutPrefix(cursor, byName); ok {
		in.StartAfter = &name
	}
	out, err := sendRead(ctx, s, func(ctx context.Context) (*s3.ListObjectsV2Output, error) {
		return s.client.ListObjectsV2(ctx, in, s.configureRead)
	})
	if err != nil {
		return page, err
	}
	if n := len(out.Contents); n > 0 {
		page.last = aws.ToString(out.Contents[n-1].Key)
	}
	if aws.ToBool(out.IsTruncated) {
		page.next = nextCursor(aws.ToString(out.NextContinuationToken), page.last)
		if page.next == "" || page.next == cursor {
			return page, errors.New("the server truncated a listing, and gave no way to continue it")
		}
	}
	page.now, _ = awsmiddleware.GetServerTime(out.ResultMetadata)
	page.objects = slices.DeleteFunc(out.Contents, func(o types.Object) bool {
		return len(aws.ToString(o.Key)) != len(s.dir)+2*sha256.Size
	})
	return page, nil
}

// nextCursor prefers the token, because a truncated page can be empty.
func nextCursor(token, lastName string) string {
	switch {
	case token != "":
		return byToken + token
	case lastName != "":
		return byName + lastName
	}
	return ""
}

// readAll omits objects that have been deleted since they were listed.
func (s *store) readAll(ctx context.Context, objects []types.Object) ([]casbackend.Entry, error) {
	entries := make([]casbackend.Entry, len(objects))
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(parallelReads)
	for i, o := range objects {
		reads.Go(func() (err error) {
			entries[i], err = s.read(ctx, *o.Key)
			return err
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(entries, func(e casbackend.Entry) bool { return e.Version == "" }), nil
}
