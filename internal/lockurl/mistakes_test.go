package lockurl_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/locker/locker/internal/lockurl"
)

var everyScheme = strings.Fields(`redis rediss valkey valkeys redis+sentinel rediss+sentinel redis+cluster
	rediss+cluster redlock redlocks redis+unix etcd etcds postgres postgresql postgres+table postgresql+table
	mysql mariadb kubernetes s3 file mem other`)

// wantRefusal checks that raw is refused with an error that contains want. If want is empty, raw must be
// accepted without a warning.
func wantRefusal(t *testing.T, raw, want string) {
	t.Helper()
	_, warnings, err := lockurl.Parse(raw, everyScheme)
	matches := err != nil && want != "" && strings.Contains(err.Error(), want)
	silent := err == nil && want == "" && len(warnings) == 0
	if !matches && !silent {
		t.Errorf("Parse(%q) returned %q and %v, want the error %q", raw, warnings, err, want)
	}
}

func TestSecondQuestionMark(t *testing.T) {
	for query, want := range map[string]string{
		"?schema=public?table=locks.leases":   "second ?",
		"?a=1&charset=utf8?ssl-mode=REQUIRED": "second ?",
		"?prefix=?db=1":                       "second ?",
		"?a=1?b=2&c=3?d=4":                    "second ?",
		"?schema=public&table=locks.leases":   "",
		"?prefix=a%3Fb=c":                     "",
		"?prefix=why?&db=1":                   "",
		"?prefix=a?b":                         "",
		"?options=-c%20work_mem=8MB":          "",
		"?password=a?b=c":                     "",
		"?sslpassword=a?b=c":                  "",
		"?sentinel_password=a?b=c":            "",
		"?PWD=a?b=c":                          "",
	} {
		for _, scheme := range everyScheme {
			raw := scheme + "://u:a%3Fb=c@h/0" + query
			wantRefusal(t, raw, want)
			if u, _, err := lockurl.Parse(raw, everyScheme); err == nil && u.String() != raw {
				t.Errorf("Parse(%q) = %v, %v; want the same URL", raw, u, err)
			}
		}
	}
	wantRefusal(t, "postgres://%2Frun/db?schema=public?table=a", "second ?")
	wantRefusal(t, "postgres://%2Frun/db?schema=public%3Ftable=a", "")
	wantRefusal(t, "redis://h?db=1#a?b=c", "%23")
}

func TestQuotesInANamespace(t *testing.T) {
	prefixes := []string{"redis://h?prefix=", "redlock://a,b,c?db=1&prefix=", "redis+unix:///s?prefix=", "postgres://h/db?prefix="}
	paths := []string{"etcd://h/", "s3://bucket/", "file:///"}
	for want, names := range map[string][]string{
		"stray quote": {`app"`, "app'", "app:”", "app:“", "app:’", "app:»", "bob's'", `"app:"`, "„app:“", `app:"prod"`, `"app"/`},
		"":            {"bob’s", "bob's", "%22app%22", "%27app%27", "app%E2%80%9D"},
	} {
		for _, name := range names {
			for _, start := range slices.Concat(prefixes, paths) {
				wantRefusal(t, start+name, want)
			}
		}
	}
	wantRefusal(t, "etcd://h/app”?dial_timeout=5", "stray quote")
	wantRefusal(t, `redis://h?prefix="app:"&db=1`, "stray quote")
	wantRefusal(t, `redis://h?prefix="app:`, "stray quote")
	wantRefusal(t, `host=h prefix="app:"`, "stray quote")
}

func TestQuotesThatBelongToAValue(t *testing.T) {
	for _, raw := range []string{
		`"redis://h?prefix=app:"`,
		"host=h prefix='app:'",
		`redis://h?password="a"`,
		"redis://h?password=a”",
		`postgres://h/db?search_path="Shop"`,
		"mysql://h/db?time_zone='%2B00:00'&sql_mode='TRADITIONAL'",
		`mysql://h/db?ssl={"rejectUnauthorized":true}`,
	} {
		wantRefusal(t, raw, "")
	}
}

func TestSeparatorsInAPath(t *testing.T) {
	for raw, want := range map[string]string{
		"etcd://a/app,b/app":   "separator",
		"etcd://h/app;b":       "separator",
		"etcd://h/$PREFIX":     "$",
		"file:///run/$USER":    "$",
		"etcd://a/app%2Cb/app": "",
		"etcd://h/%24PREFIX":   "",
		"file:///run/a,b":      "",
	} {
		wantRefusal(t, raw, want)
	}
}

func TestMissingHost(t *testing.T) {
	t.Setenv("PGHOST", "")
	t.Setenv("PGSERVICE", "")
	for raw, want := range map[string]string{
		"redis://":               "write localhost",
		"redis://:secret@:6379":  "write localhost",
		"etcd:///app":            "write localhost",
		"postgres://":            "write localhost",
		"postgres://u@:5432/db":  "write localhost",
		"file://":                `write "file:"`,
		"file:///":               `write "file:"`,
		"file:":                  "",
		"postgres:///db":         "",
		"postgres://?host=db1":   "",
		"mysql:///db?socket=/my": "",
	} {
		wantRefusal(t, raw, want)
	}
	t.Setenv("PGHOST", "db1")
	wantRefusal(t, "postgres://", "")
}
