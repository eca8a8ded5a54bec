package s3backend

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// This file tests a server's conditional requests on an object of their own, before any lock depends
// on them. Some servers ignore the conditions, and some reject correct ones.
//
// All clients of a prefix share that object, and some servers let it change only once a second. So the
// write that must succeed comes last, and stores a proof of what has passed. A client that this write
// keeps from testing the server uses the proof instead.

const (
	probeName    = "probe"
	probeTimeout = 10 * time.Second
	staleETag    = `"00000000000000000000000000000000"`
	// bareETagNote is the holder in a probe object that was written with a bare ETag.
	bareETagNote = "bare ETag"

	writeInterval = time.Second      // how long a server may throttle an object after a write
	probeRounds   = 3                // throttling that outlasts these is an outage
	maxProofAge   = 10 * time.Second // the server or the bucket may have changed since an older proof
)

// verdict is the error for a server that cannot keep locks.
type verdict string

func (v verdict) Error() string { return "the server " + string(v) }

const (
	errIgnoresCreate = verdict("ignores If-None-Match on PutObject, so it cannot keep locks")
	errIgnoresUpdate = verdict("ignores If-Match on PutObject, so it cannot keep locks")
	errIgnoresDelete = verdict("ignores If-Match on DeleteObject, so cleanup must be off")
	errRejectsUpdate = verdict("rejects a correct If-Match on PutObject, with and without quotes, so it cannot keep locks")
)

// open probes the server. An account that can only read opens without that, to inspect locks.
func (s *store) open(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	// A read comes first, because net/http repeats only reads on each stale connection of a pool.
	seen, readErr := s.readProbe(ctx)
	if errors.Is(readErr, locker.ErrUnavailable) {
		return readErr
	}
	d, err := s.probe(ctx, seen.Version)
	if err == nil {
		s.dialect.Store(&d)
	}
	if isReadOnly := readErr == nil && isDenied(err); isReadOnly {
		return nil
	}
	return err
}

// verified returns the server's dialect. If open could not write, it probes the server first.
func (s *store) verified(ctx context.Context) (dialect, error) {
	if d := s.dialect.Load(); d != nil {
		return *d, nil
	}
	select {
	case s.probing <- struct{}{}:
		defer func() { <-s.probing }()
	case <-ctx.Done():
		return dialect{}, refusal{ctx.Err()}
	}
	if d := s.dialect.Load(); d != nil {
		return *d, nil
	}
	d, err := s.probe(ctx, "")
	if err != nil {
		return d, refusal{err}
	}
	s.dialect.Store(&d)
	return d, nil
}

// probe returns a dialect in which the conditions work. Seen is a recent version of the probe object,
// or empty.
func (s *store) probe(ctx context.Context, seen casbackend.Version) (dialect, error) {
	for round := 1; ; round++ {
		d, err := s.findDialect(ctx, seen)
		if !isThrottled(err) && !errors.Is(err, errBusy) {
			return d, err
		}
		e, readErr := s.readProbe(ctx)
		if readErr != nil {
			return d, readErr
		}
		if proven, ok := s.provenDialect(e); ok {
			return proven, nil
		}
		if round == probeRounds {
			return d, err
		}
		jitter := rand.N(writeInterval / 4)
		pause := time.NewTimer(writeInterval + jitter)
		select {
		case <-pause.C:
		case <-ctx.Done():
			return d, fmt.Errorf("%w: %w", ctx.Err(), err)
		}
		seen = e.Version
	}
}

// proof returns the ID in a probe object whose writer has seen every test pass.
func proof(c checksum, withDelete bool) string {
	return fmt.Sprintf("passed checksum=%d delete=%t", c, withDelete)
}

// provenDialect returns the dialect in which another client has just run the tests that s needs.
func (s *store) provenDialect(e casbackend.Entry) (dialect, bool) {
	if e.Now.Sub(e.Written) > maxProofAge {
		return dialect{}, false
	}
	for _, c := range checksums(s.client) {
		if e.ID == proof(c, true) || e.ID == proof(c, s.cleanup) {
			return dialect{checksum: c, bareETag: e.Holder == bareETagNote}, true
		}
	}
	return dialect{}, false
}

// findDialect returns the first dialect that passes the tests.
func (s *store) findDialect(ctx context.Context, seen casbackend.Version) (dialect, error) {
	var first error
	for _, checksum := range checksums(s.client) {
		d, err := s.probeWith(ctx, dialect{checksum: checksum}, seen)
		if !isUnsupported(err) {
			return d, err
		}
		if first == nil {
			first = err
		}
	}
	return dialect{}, first
}

func (s *store) probeWith(ctx context.Context, d dialect, seen casbackend.Version) (dialect, error) {
	created, err := s.writeProbe(ctx, d, "", "")
	if err == nil { // this is the prefix's first client
		seen = created
		_, err = s.writeProbe(ctx, d, "", "")
	}
	if err := wantConflict(err, errIgnoresCreate); err != nil {
		return d, err
	}
	return s.findETagForm(ctx, d, seen)
}

// testStaleETag proves that requests with a stale ETag fail.
func (s *store) testStaleETag(ctx context.Context, d dialect) error {
	_, err := s.writeProbe(ctx, d, staleETag, "")
	if err := wantConflict(err, errIgnoresUpdate); err != nil || !s.cleanup {
		return err
	}
	err = s.limiter.Repeat(ctx, func(ctx context.Context) error { return s.remove(ctx, d, s.dir+probeName, staleETag) })
	return wantConflict(err, errIgnoresDelete)
}

// findETagForm finds the form in which a stale ETag fails and a correct one succeeds. The correct write
// can lose a race. The winner's write then stands in for it, and notes the form it used.
func (s *store) findETagForm(ctx context.Context, d dialect, seen casbackend.Version) (dialect, error) {
	if seen == "" {
		e, err := s.readProbe(ctx)
		if err != nil {
			return d, err
		}
		seen = e.Version
	}
	for _, bare := range []bool{false, true} {
		d.bareETag = bare
		if err := s.testStaleETag(ctx, d); err != nil {
			return d, err
		}
		_, err := s.writeProbe(ctx, d, seen, proof(d.checksum, s.cleanup))
		if err == nil {
			return d, nil
		}
		lost := errors.Is(err, casbackend.ErrConflict)
		if !lost && !errors.Is(err, locker.ErrUnavailable) {
			return d, err
		}
		switch e, readErr := s.readProbe(ctx); {
		case readErr != nil:
			return d, readErr
		case e.Version != seen:
			d.bareETag = e.Holder == bareETagNote
			if d.bareETag != bare {
				return d, s.testStaleETag(ctx, d)
			}
			return d, nil
		case !lost:
			return d, err
		case bare && errors.Is(err, errBusy): // no form is left, but this is no verdict
			return d, err
		}
	}
	return d, errRejectsUpdate
}

func (s *store) readProbe(ctx context.Context) (casbackend.Entry, error) {
	return s.read(ctx, s.dir+probeName)
}

// writeProbe repeats a write that fails for the moment. A conflict with its own first try does no harm.
func (s *store) writeProbe(
	ctx context.Context, d dialect, old casbackend.Version, id string,
) (version casbackend.Version, err error) {
	o := object{ID: id}
	if d.bareETag {
		o.Holder = bareETagNote
	}
	err = s.limiter.Repeat(ctx, func(ctx context.Context) error {
		version, err = s.write(ctx, d, s.dir+probeName, old, o)
		if errors.Is(err, errBusy) { // says nothing about the condition
			return transient{errBusy}
		}
		return err
	})
	return version, err
}

func wantConflict(err error, otherwise verdict) error {
	switch {
	case err == nil:
		return otherwise
	case errors.Is(err, casbackend.ErrConflict):
		return nil
	}
	return err
}
