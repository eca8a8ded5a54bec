package s3backend

import (
	"cmp"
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

const reviewPrefix = "locker-review/"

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
	switch _, err := b.store.verified(ctx); {
	case isDenied(err):
		return []locker.Finding{{
			Topic: "permissions", Severity: locker.SeverityWarning,
			Message: "the account cannot write, so it can only inspect locks: " + b.store.permissionAdvice(),
		}}, nil
	case err != nil:
		return nil, &locker.Error{Op: "review", Backend: scheme, Err: err}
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
	unwon := 0
	for range raceKeys {
		results, err := s.races(ctx, reviewPrefix+rand.Text())
		for _, winners := range results {
			if winners > 1 {
				return s.unsafeFinding(winners), nil
			}
			if winners == 0 {
				unwon++
			}
		}
		if err != nil {
			return finding, err
		}
	}
	const races = raceKeys * racesPerKey
	if unwon > 0 {
		finding.Severity = locker.SeverityWarning
		finding.Message = fmt.Sprintf("%d of %d races between %d correct conditional requests had no winner, "+
			"so a free lock may not be granted, and those races prove nothing", unwon, races, racers)
		return finding, nil
	}
	finding.Message = fmt.Sprintf("each of %d races between %d conditional requests had one winner", races, racers)
	return finding, nil
}

func (s *store) unsafeFinding(winners int) locker.Finding {
	message := fmt.Sprintf("%d concurrent conditional requests succeeded on one version of an object, "+
		"so a lock can be granted twice: use another server", winners)
	if s.cleanup {
		message += ", or try again with cleanup off"
	}
	return locker.Finding{Topic: "atomicity", Severity: locker.SeverityUnsafe, Message: message}
}

// races returns the number of winners of each race on a new key.
func (s *store) races(ctx context.Context, key string) (results []int, _ error) {
	e, err := s.Get(ctx, key)
	for round := 1; round <= racesPerKey && err == nil; round++ {
		before := e.Version
		withDelete := s.cleanup && round == racesPerKey && before != ""
		winners, raceErr := s.race(ctx, key, before, withDelete)
		e, err = s.Get(ctx, key)
		if changed := err == nil && e.Version != before; changed {
			winners = max(winners, 1) // the winner's reply may have been lost
		}
		results = append(results, winners)
		err = cmp.Or(raceErr, err)
	}
	if e.Version != "" {
		_ = s.Prune(ctx, key, e.Version) // only cleanup requires the permission
	}
	return results, err
}

// race returns how many concurrent requests have reported that they replaced one version of the key.
func (s *store) race(ctx context.Context, key string, version casbackend.Version, withDelete bool) (int, error) {
	var winners atomic.Int32
	var requests errgroup.Group
	for i := range racers {
		requests.Go(func() (err error) {
			if withDelete && i == racers/2 {
				err = s.Prune(ctx, key, version)
			} else {
				_, err = s.Put(ctx, key, version, casbackend.Record{})
			}
			switch {
			case err == nil:
				winners.Add(1)
			case errors.Is(err, casbackend.ErrConflict), errors.Is(err, casbackend.ErrTransient):
			default:
				return err
			}
			return nil
		})
	}
	err := requests.Wait()
	return int(winners.Load()), err
}

// reviewVersioning looks at a new version, because reading the bucket's setting needs a permission.
func (s *store) reviewVersioning(ctx context.Context) (locker.Finding, error) {
	finding := locker.Finding{Topic: "versioning", Message: "the bucket keeps no old versions"}
	name := s.dir + probeName
	e, err := s.readProbe(ctx)
	if err == nil {
		_, err = s.writeProbe(ctx, *s.dialect.Load(), e.Version, "")
	}
	justWritten := errors.Is(err, casbackend.ErrConflict) || isThrottled(err)
	if err != nil && !justWritten {
		return finding, err
	}
	out, err := sendRead(ctx, s, func(ctx context.Context) (*s3.HeadObjectOutput, error) {
		return s.client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: &s.bucket, Key: &name}, s.configureRead)
	})
	if err != nil {
		return finding, err
	}
	if id := aws.ToString(out.VersionId); id != "" && id != "null" {
		finding.Severity = locker.SeverityWarning
		finding.Message = "the bucket is versioned, so every renewal leaves an old version: " +
			"add a lifecycle rule that expires noncurrent versions under " + s.dir
	}
	return finding, nil
}
