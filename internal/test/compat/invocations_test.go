package compat

import (
	"math/rand/v2"
	"slices"
)

const (
	fileURL     = "file://{DIR}/locks"
	redisURL    = "redis://{REDIS}"
	etcdURL     = "etcd://{ETCD}/reset-password=1"
	postgresURL = "postgres://postgres@{PG}/postgres"
	readerURL   = "postgres://reader@{PG}/postgres"
)

// stores are the places where heldKeys are held.
var stores = []string{fileURL, redisURL, etcdURL, postgresURL}

// spellings are other URLs for the same servers. Most name the same locks as one of stores.
var spellings = []string{
	"FILE:{DIR}/locks/", "file://localhost{DIR}/locks", "file://{DIR}/a,b$c", "file://{DIR}/no/parent",
	"redis://:{REDISPORT}", "redis://{REDIS}/0#prod", "redis://{REDIS}?db=0&pool_size=2", "valkey://{REDIS}",
	"redis://{REDIS}?prefix=reset-password=1", "redis://{REDIS}?prefix=shop,https://example.com/",
	"redis://{REDIS}?prefx=a", " redis://{REDIS}\n",
	"etcd://{ETCD},{ETCD}/reset-password=1/?dial_timeout=5s", "etcd://{ETCD}/pwd=1", "etcd://{ETCD}/a,b;c",
	"postgresql://postgres@{PG}/postgres?sslmode=disable&application_name=reset-password=1",
	"postgres://postgres@{PG}/postgres?pool=5",
	"postgres://postgres@{PG}/bare?ddl=false", "postgres+table://postgres@{PG}/postgres",
	"mem://a", "nosuch://{REDIS}",
}

// wrongURLs have a mistake that became part of the lock's name in the first release.
var wrongURLs = []string{"etcd://{ETCD}/a,etcd://{ETCD}/a", "etcd://{ETCD}/a&password=1", "etcd://{ETCD}/a "}

// fixedInvocations try every URL, and the input on which versions are known to have differed.
func fixedInvocations() (all []invocation) {
	for _, url := range slices.Concat(stores, spellings) {
		all = append(all,
			invocation{url, []string{"run", "--no-wait", "--", "./job"}},
			invocation{url, []string{"run", "--no-wait", "--key", "held", "./job"}})
	}
	for _, url := range append(slices.Clone(stores), readerURL) {
		all = append(all,
			invocation{url, []string{"show", "--json"}},
			invocation{url, []string{"show", "--json", heldKeys[1]}})
	}
	for _, url := range wrongURLs {
		all = append(all, invocation{url, []string{"run", "--key", "k", "./job"}})
	}
	all = append(all, invocation{readerURL, []string{"run", "--key", "k", "./job"}})
	for _, args := range [][]string{
		{"run", "--key", "k", "./job", "", "-h"},
		{"run", "--key", "k", "./job", "", "--verbose"},
		{"run", "--key", "k", "./job", "", "echo", "--wait", "5s", "-n=false"},
		{"run", "./job", "a", "--", "b"},
		{"run", "--key", "k\r", "./job"},
		{"run", "--key", "-n", "./job"},
		{"run", "--key", "--no-wait", "./job"},
		{"run", "--key", "--", "./job"},
		{"run", "--no-wait", "true", "./job"},
		{"run", "--url", "", "./job"},
		{"run", "--key", "k", "-c", "./job 'a b'"},
		{"run", "--key", "held", "--permits", "2", "-n", "./job"},
		{"run"},
		{"show", ""},
		{"version"},
		{"version", "--short"},
		{"--version"},
		{"-version"},
		{"help"},
		{"help", "run"},
		{"help", "nosuch"},
		{"-h"},
		{"run", "-help"},
		{"completion", "bash"},
		{"completion", "nosuch"},
		{"nosuch"},
		{},
	} {
		all = append(all, invocation{fileURL, args})
	}
	return all
}

// generateInvocations returns n invocations that depend only on seed. None of them waits for a lock.
func generateInvocations(seed uint64, n int) []invocation {
	g := generator{rand.New(rand.NewPCG(seed, 0))} //nolint:gosec // it must be repeatable
	all := make([]invocation, n)
	for i := range all {
		all[i].url = g.pick(stores...)
		switch p := g.IntN(10); {
		case p < 7:
			all[i].args = g.run()
		case p < 9:
			all[i].args = g.admin("show", "json")
		default:
			all[i].args = g.admin("break", "yes")
		}
	}
	return all
}

type generator struct{ *rand.Rand }

func (g generator) pick(words ...string) string { return words[g.IntN(len(words))] }

func (g generator) oneIn(n int) bool { return g.IntN(n) == 0 }

// option spells a flag with one dash or two, and with its value in the same word or the next.
func (g generator) option(name string, values ...string) []string {
	word := g.pick("--", "--", "-") + name
	switch {
	case len(values) == 0:
		return []string{word + g.pick("", "", "=true", "=1")}
	case g.oneIn(3):
		return []string{word + "=" + g.pick(values...)}
	}
	return []string{word, g.pick(values...)}
}

func (g generator) key() string {
	return g.pick("k", "k", "a b", " k ", "é锁", "a,b", "a=b", "-k", "redis://u:p@h/0", "bob:x@corp.com/1", "help", "true")
}

func (g generator) run() []string {
	var options [][]string
	maybe := func(n int, option []string) {
		if g.oneIn(n) {
			options = append(options, option)
		}
	}
	if g.oneIn(6) {
		options = append(options, g.option("key", heldKeys...), g.option(g.pick("no-wait", "no-wait", "n")))
		maybe(4, g.option("E", "0", "9"))
	} else {
		maybe(2, g.option("key", g.key()))
		maybe(12, g.option("key", g.key(), ""))
		maybe(5, g.option("wait", "1m", "30s", "1h30m", "0", "60", "soon"))
		maybe(8, g.option("no-wait"))
		maybe(20, []string{"--no-wait=false"})
	}
	maybe(5, g.option("ttl", "30s", "1m30s", "45000ms", "1.5m", "60", "1ms", ""))
	maybe(8, g.option("grace", "5s", "500ms", "1h"))
	maybe(8, g.option("max-hold", "1h", "2d", "0s"))
	maybe(8, g.option("on-lost", "true", "", "echo --help", "-x"))
	maybe(6, g.option("url", append([]string{""}, stores...)...))
	maybe(15, g.option("holder", "me", ""))
	maybe(15, g.option("permits", "1", "0")) // with more, the slot is random
	maybe(15, g.option("extra-key", "extra", "x,y"))
	maybe(40, g.option("nosuch"))
	g.Shuffle(len(options), func(i, j int) { options[i], options[j] = options[j], options[i] })

	args := append([]string{"run"}, slices.Concat(options...)...)
	if g.oneIn(2) {
		args = append(args, "--")
	}
	args = append(args, g.pick("./job", "./job", "./job", "./job", "job", "{DIR}/job", "job", g.pick("./data", "./nosuch")))
	for range g.IntN(4) {
		args = append(args, g.pick("", "", "a", "fail", " a b ", "--", "-", "-h", "--help", "help", "--version", "-1",
			"--key", "--key=other", "--no-wait", "-n=false", "-c", "--verbose", "é\n", "$HOME", "*",
			"--generate-shell-completion", "postgres://u:p@h/db"))
	}
	return args
}

// admin returns the arguments of show or break, which have one switch each.
func (g generator) admin(command, option string) []string {
	args := []string{command}
	if !g.oneIn(4) {
		args = append(args, g.option(option)...)
	}
	if g.oneIn(5) {
		args = append(args, g.option("url", append([]string{""}, stores...)...)...)
	}
	if g.oneIn(5) {
		args = append(args, "--")
	}
	if !g.oneIn(5) {
		args = append(args, g.pick(heldKeys[0], heldKeys[1], g.key()))
	}
	if g.oneIn(10) {
		args = append(args, g.pick("--"+option, "extra"))
	}
	return args
}
