package redisbackend

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/keyspace"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// List implements [locker.Lister]. It scans the whole database on every primary, in small steps.
func (b *Backend) List(ctx context.Context) iter.Seq2[locker.Holding, error] {
	return b.core.list(ctx, b.inspect)
}

// List implements [locker.Lister]. It scans the whole database on every server, in small steps.
func (r *Redlock) List(ctx context.Context) iter.Seq2[locker.Holding, error] {
	return r.core.list(ctx, r.group.Inspect)
}

// spareScanTimeout bounds a scan on a Redlock server that the listing can do without.
const spareScanTimeout = pace.Silence

type inspectFunc func(ctx context.Context, key string) (locker.Holding, error)

// list yields outside of run, so that the loop's body may call Close.
func (c *core) list(ctx context.Context, inspect inspectFunc) iter.Seq2[locker.Holding, error] {
	return func(yield func(locker.Holding, error) bool) {
		l := listing{core: c, inspect: inspect, seen: make(map[string]bool)}
		err := c.run(ctx, "list", "", l.start)
		for err == nil && len(l.nodes) > 0 {
			err = c.run(ctx, "list", "", l.nextPage)
			if err != nil {
				break
			}
			for _, h := range l.page {
				if h.Token == 0 {
					continue
				}
				l.seen[h.Key] = true
				if !yield(h, nil) {
					return
				}
			}
		}
		if err != nil {
			yield(locker.Holding{}, err)
		}
	}
}

// listing is the progress of a List.
type listing struct {
	core    *core
	inspect inspectFunc
	nodes   []*transport.Node // still to scan
	cursor  uint64            // on nodes[0]
	spare   int               // servers that may still fail
	seen    map[string]bool
	page    []locker.Holding
}

func (l *listing) start(ctx context.Context) (err error) {
	l.nodes, err = l.core.servers.Primaries(ctx)
	if l.core.examiner.Redlock {
		l.spare = len(l.nodes) / 2 // every majority has at least one vote for each lock
	}
	return err
}

func (l *listing) nextPage(ctx context.Context) error {
	scanCtx := ctx
	if l.spare > 0 {
		var cancel context.CancelFunc
		scanCtx, cancel = context.WithTimeout(ctx, spareScanTimeout)
		defer cancel()
	}
	page, err := keyspace.Scan(scanCtx, l.nodes[0], l.core.store, l.cursor)
	if err != nil {
		l.spare--
		if l.spare < 0 {
			return err
		}
	}
	l.cursor = page.Next
	if l.cursor == 0 { // the server is done, or has failed
		l.nodes = l.nodes[1:]
	}
	names := slices.DeleteFunc(page.Names, func(name string) bool { return l.seen[name] })
	l.page = make([]locker.Holding, len(names))
	errs := make([]error, len(names))
	transport.Each(names, func(i int, name string) { l.page[i], errs[i] = l.inspect(ctx, name) })
	return cmp.Or(slices.DeleteFunc(errs, script.IsForeignKey)...)
}
