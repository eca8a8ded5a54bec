package lockurl

import (
	"net/url"
	"strings"
)

// Whoever percent-encodes all of "user:password" makes the password part of the user name, which servers
// and drivers repeat in their errors. Such a URL cannot be refused, because a real name can have a colon.

// keptOfUser is how many bytes of a user name every server repeats. It may cut off the rest.
const keptOfUser = 32

const colonHint = " (the user name contains a colon: if a password follows it, write user:password@host without %3A)"

// HideUser returns err with a message that lacks whatever follows a colon in u's user name. It returns
// err itself if that repeats no such name.
func HideUser(err error, u *url.URL) error {
	message, query := err.Error(), u.Query()
	for _, user := range []string{u.User.Username(), query.Get("user"), query.Get("username")} {
		if name, password, _ := strings.Cut(user, ":"); password != "" {
			message = replaceUser(message, user, name+":"+mask)
		}
	}
	if message == err.Error() {
		return err
	}
	return hiddenError{message + colonHint, err}
}

// replaceUser replaces each occurrence of user in text, even one that has been shortened.
func replaceUser(text, user, with string) string {
	start := user[:min(len(user), keptOfUser)]
	var out strings.Builder
	for {
		i := strings.Index(text, start)
		if i < 0 {
			return out.String() + text
		}
		out.WriteString(text[:i] + with)
		text = text[i:]
		text = text[commonLength(text, user):]
	}
}

// commonLength returns the length of the longest prefix that a and b share.
func commonLength(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// hiddenError has the identity of an error whose message contains a password.
type hiddenError struct {
	message string
	err     error
}

func (e hiddenError) Error() string { return e.message }
func (e hiddenError) Unwrap() error { return e.err }
