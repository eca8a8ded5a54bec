package filebackend

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/urlparam"
)

func init() { backend.Register(name, fromURL) }

func fromURL(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	if err := checkURL(cfg.URL); err != nil {
		return nil, err
	}
	b, err := New(ctx, cfg.URL.Path)
	if err != nil {
		return nil, err
	}
	return b, nil
}

// checkURL refuses a URL whose path may not be the directory that the user meant.
func checkURL(u *url.URL) error {
	const example = "as in file:///var/lib/myapp/locks"
	local := u.Host == "" || strings.EqualFold(u.Host, "localhost") && u.Path != ""
	switch query := u.Query(); {
	case strings.Contains(u.Path, "://"): // must not reach other errors, which quote the path
		return errors.New(`the path contains "://"; give only one URL`)
	case len(query) > 0:
		first := slices.Sorted(maps.Keys(query))[0]
		return fmt.Errorf("unsupported URL parameter %s (file URLs have none; write ? in a path as %%3F)",
			urlparam.Quote(query, first))
	case u.RawQuery != "" || u.ForceQuery:
		return errors.New("unexpected ? in the URL; write it as %3F in a path")
	case strings.HasPrefix(u.Host+u.Opaque, "~"):
		return errors.New("~ is not expanded in a URL; give the full path, " + example)
	case !local || u.User != nil:
		return errors.New("a file URL has no host or user; write three slashes and the full path, " + example)
	case u.Opaque != "":
		return errors.New("the path is relative; give the full path, " + example)
	}
	return nil
}
