package command

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/locker/locker/internal/lockurl"
)

// names holds the arguments that are keys or labels. It is filled before a backend is opened.
var names []string

func noteName(name string) { names = append(names, strings.TrimLeft(strings.TrimSpace(name), "-")) }

// redactArgs hides the passwords of the arguments that text repeats. Redacting all of text would
// garble advice such as "write redis://:PASSWORD@host". An argument that is not a name may be a
// malformed URL, so anything in it that resembles a password is hidden.
func redactArgs(text string, args []string) string {
	for _, arg := range args {
		arg = strings.TrimLeft(strings.TrimSpace(arg), "-")
		name, value, _ := strings.Cut(arg, "=")
		redact := lockurl.Redact
		if slices.Contains(names, arg) || value != "" && slices.Contains(names, value) {
			redact = maskURLs
		}
		for _, part := range []string{arg, value, name} {
			if safe := redact(part); safe != part {
				text = strings.NewReplacer(escape(part), escape(safe), part, safe).Replace(text)
			}
		}
	}
	return text
}

var (
	urlInText     = regexp.MustCompile(`[A-Za-z][\w+.-]*://\S+`)
	userPassword  = regexp.MustCompile(`(://[^/?#:]*:|://[^/?#:]*?%3[Aa])[^/?#]+(@)`)
	queryPassword = regexp.MustCompile(`(?i)([?&](?:\w*password|passwd|pwd)=)[^&]+()`)
)

// maskURLs hides the passwords of the URLs in a key or a label, and leaves all else as it is.
// A text that is a whole database DSN counts as a URL.
func maskURLs(text string) string {
	if lockurl.LooksLikeURL(text) && !strings.Contains(text, ":/") {
		return lockurl.Redact(text)
	}
	return urlInText.ReplaceAllStringFunc(text, func(url string) string {
		const masked = "${1}xxxxx${2}"
		return queryPassword.ReplaceAllString(userPassword.ReplaceAllString(url, masked), masked)
	})
}

// escape returns s as %q prints it, without the quotes.
func escape(s string) string {
	quoted := strconv.Quote(s)
	return quoted[1 : len(quoted)-1]
}
