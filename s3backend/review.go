package s3backend

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"golang.org/x/sync/errgroup"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

const (
	probeName    = "probe"
	reviewPrefix = "locker-review/"
	staleETag    = `"00000000000000000000000000000000"`
)

// probe sends conditional requests that must fail, because some servers ignore the conditions.
func (s *store) probe(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	name := s.dir + probeName
	_, err := s.write(ctx, name, "", object{})
	if err == nil { // this is the prefix's first client
		_, err = s.write(ctx, name, "", object{})
	}
	if err := wantConflict(err, "If-None-Match on PutObject, so it cannot keep locks"); err != nil {
		return err
	}
	_, err = s.write(ctx, name, staleETag, object{})
	if err := wantConflict(err, "If-Match on PutObject, so it cannot keep locks"); err != nil || !s.cleanup {
		return err
	}
	return wantConflict(s.remove(ctx, name, staleETag), "If-Match on DeleteObject, so cleanup must be off")
}

func wantConflict(err error, condition string) error {
	switch {
	case err == nil:
		return errors.New("the server ignores " + condition)
	case errors.Is(err, casbackend.ErrConflict):
		return nil
	}
	return err
}

// The size of Review's test. Each key is created and then replaced.
const (
	raceKeys      = 4
	racesPerKey   = 3
	racers        = 8
	reviewTimeout = 30 * time.Second
)

// Review implements [locker.Reviewer]. It races conditional writes, because some servers check the
// condition and write in separate steps. Passing is evidence, not proof. It also reports whether
// the bucket is versioned. A call sends about 120 requests.
func (b *Backend) Review(ctx context.Context) ([]locker.Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	if _, err := b.Inspect(ctx, reviewPrefix); err != nil { // such as ErrClosed
		return nil, err
	}
	var findings []locker.Finding
	for _, review := range []func(context.Context) (locker.Finding, error){b.store.reviewAtomicity, b.store.reviewVersioning} {
		finding, err := review(ctx)
		if err != nil {
			return nil, &locker.Error{Op: "review", Backend: scheme, Err: err}
		}
		findings = append(findings, finding)
	}
	return findings, nil
}

func (s *store) reviewAtomicity(ctx context.Context) (locker.Finding, error) {
	finding := locker.Finding{Topic: "atomicity"}
	for range raceKeys {
		winners, err := s.races(ctx, reviewPrefix+rand.Text())
		if winners > 1 {
			finding.Severity = locker.SeverityUnsafe
			finding.Message = fmt.Sprintf("%d concurrent conditional requests succeeded on one version of an object, "+
				"so a lock can be granted twice: use another server", winners)
			if s.cleanup {
				finding.Message += ", or try again with cleanup off"
			}
			return finding, nil
		}
		if err != nil {
			return finding, err
		}
	}
	finding.Message = fmt.Sprintf("none of %d races between %d conditional requests had two winners", raceKeys*racesPerKey, racers)
	return finding, nil
}

// races returns the greatest number of requests that replaced one version of a new key.
func (s *store) races(ctx context.Context, key string) (most int32, _ error) {
	for round := 1; ; round++ {
		e, err := s.Get(ctx, key)
		if err != nil {
			return most, err
		}
		if round > racesPerKey || most > 1 {
			if e.Version != "" {
				_ = s.Prune(ctx, key, e.Version) // only cleanup requires the permission
			}
			return most, nil
		}
		var winners atomic.Int32
		var requests errgroup.Group
		for i := range racers {
			requests.Go(func() (err error) {
				if i == racers/2 && s.cleanup && round == racesPerKey && e.Version != "" {
					err = s.Prune(ctx, key, e.Version)
				} else {
					_, err = s.Put(ctx, key, e.Version, casbackend.Record{})
				}
				if err == nil {
					winners.Add(1)
				} else if !errors.Is(err, casbackend.ErrConflict) {
					return err
				}
				return nil
			})
		}
		err = requests.Wait()
		if most = max(most, winners.Load()); err != nil {
			return most, err
		}
	}
}

// reviewVersioning looks at a new object, because reading the bucket's setting needs a permission.
func (s *store) reviewVersioning(ctx context.Context) (locker.Finding, error) {
	finding := locker.Finding{Topic: "versioning", Message: "the bucket keeps no old versions"}
	name := s.dir + probeName
	e, err := s.read(ctx, name)
	if err == nil {
		_, err = s.write(ctx, name, e.Version, object{})
	}
	if err != nil && !errors.Is(err, casbackend.ErrConflict) {
		return finding, err
	}
	out, err := casbackend.Send(ctx, s.limiter, false, func(ctx context.Context) (*s3.HeadObjectOutput, error) {
		return s.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &s.bucket, Key: &name}, once)
	})
	if err != nil {
		return finding, s.explain(err)
	}
	if id := aws.ToString(out.VersionId); id != "" && id != "null" {
		finding.Severity = locker.SeverityWarning
		finding.Message = "the bucket is versioned, so every renewal leaves an old version: " +
			"add a lifecycle rule that expires noncurrent versions under " + s.dir
	}
	return finding, nil
}
