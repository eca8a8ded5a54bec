package lockurl_test

import (
	"testing"

	"github.com/locker/locker/internal/lockurl"
)

func TestRedact(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"redis://u:pw@h:1/0", "redis://u:xxxxx@h:1/0"},
		{"--url=redis://:p/?#@w@h", "--url=redis://:xxxxx@h"},
		{"redis://u:/pw@h", "redis://xxxxx@h"},
		{"redis://pw@h", "redis://xxxxx@h"},
		{"redis://u:two words@h", "redis://u:xxxxx@h"},
		{"redis:u:pw@h", "redis:xxxxx@h"},
		{"u:pw@h:6379", "u:xxxxx@h:6379"},
		{`"etcd://a:pw@h" or "etcd://b:pw@h"`, `"etcd://a:xxxxx@h" or "etcd://b:xxxxx@h"`},
		{`key "redis://h?sentinel_password=p&w": free`, `key "redis://h?sentinel_password=xxxxx": free`},
		{"h:1,Password=pw", "h:1,Password=xxxxx"},
		{`host=h password = 'p\' w' user=u`, "host=h password = xxxxx user=u"},
		{`host=h password=p\ w user=u`, "host=h password=xxxxx user=u"},
		{"error: u:p w@tcp(h:1)/db", "error: u:xxxxx@tcp(h:1)/db"},
		{"u:pw@/db", "u:xxxxx@/db"},
	} {
		if got := lockurl.Redact(c.text); got != c.want {
			t.Errorf("Redact(%q) = %q, want %q", c.text, got, c.want)
		}
	}
}

func TestRedactKeepsOtherText(t *testing.T) {
	for _, text := range []string{
		"", "user:a@example.com", "redis://h:6379/0?prefix=a", "file:///a@b",
		"redis://h:6379: held by root@web1", "host=h user=u",
	} {
		if got := lockurl.Redact(text); got != text {
			t.Errorf("Redact(%q) = %q", text, got)
		}
	}
}

func TestLooksLikeURL(t *testing.T) {
	for word, want := range map[string]bool{
		"redis://h": true, ` "Postgres+table://h"`: true, "file:": true, "file:/a": true,
		"jdbc:postgresql://h": true, "port=1 host=h": true, "u:pw@tcp(h)/db": true,
		"": false, "redis:backup": false, "file:a": false, "user=42": false, "/bin/job": false,
		"curl http://h": false, "--url=redis://h": false,
	} {
		if got := lockurl.LooksLikeURL(word); got != want {
			t.Errorf("LooksLikeURL(%q) = %v", word, got)
		}
	}
}
