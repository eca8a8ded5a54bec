package urlparam_test

import (
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker/internal/backend/urlparam"
)

type settings struct {
	size     int
	timeout  time.Duration
	password string
	tls      urlparam.TLS
}

func parse(rawQuery string) (s settings, err error) {
	set := urlparam.Set{
		"size":     urlparam.Int(&s.size, 1),
		"timeout":  urlparam.Duration(&s.timeout),
		"password": urlparam.String(&s.password),
	}
	s.tls.AddTo(set)
	if err = set.Parse((&url.URL{RawQuery: rawQuery}).Query()); err == nil {
		_, err = s.tls.Config()
	}
	return s, err
}

func TestParse(t *testing.T) {
	got, err := parse("size=2&timeout=1.5&password=a%26b&skip_verify=true")
	want := settings{2, 1500 * time.Millisecond, "a&b", urlparam.TLS{SkipVerify: true}}
	if err != nil || got != want {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}

func TestErrorsNameTheCauseAndNoSecret(t *testing.T) {
	for query, want := range map[string]string{
		"sise=secret":            `unsupported URL parameter "sise" (supported: ca, cert,`,
		"password=top&secret=":   "write & as %26",
		"size=1&size=2":          "size is given 2 times",
		"size=0":                 "size must be an integer of at least 1",
		"timeout=secret":         "timeout must be a positive duration",
		"timeout=":               "timeout must be a positive duration",
		"skip_verify=secret":     "skip_verify must be true or false",
		"ca=secret":              "ca: no such file",
		"ca=tls.go":              "no PEM certificate",
		"key=secret":             "must be given together",
		"cert=tls.go&key=secret": "cert and key: no such file",
	} {
		_, err := parse(query)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want %q and no secret", query, err, want)
		}
	}
}

func TestAddrs(t *testing.T) {
	got := urlparam.Addrs(&url.URL{Host: "a,b:2,[::1],:3"}, "1")
	if want := []string{"a:1", "b:2", "[::1]:1", "localhost:3"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
