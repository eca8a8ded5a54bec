// Package ticket defines the text of a locker.Ticket, and the request IDs of a lock that is handed
// from process to process. docs/formats.md describes both.
package ticket

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
)

// magic starts every ticket, and names the version of its format.
const magic = "locker1"

// Fields is the content of a ticket.
type Fields struct {
	Key   string
	Token uint64
	ID    ID // of the lease that keeps the key until the ticket is attached
}

// String returns the ticket. It needs no quotes in a shell, a URL or JSON.
func (f Fields) String() string {
	return fmt.Sprintf("%s:%s:%d:%s", magic, url.QueryEscape(f.Key), f.Token, f.ID)
}

var errMalformed = errors.New(`the ticket is malformed: it must be the whole text, which starts with "` + magic + `:"`)

// Parse reads a ticket. It ignores white space around it, such as the newline in a file. The result
// shares no memory with text.
func Parse(text string) (Fields, error) {
	text = strings.Clone(strings.TrimSpace(text))
	parts := strings.Split(text, ":")
	if len(parts) != 4 {
		return Fields{}, errMalformed
	}
	key, keyErr := url.QueryUnescape(parts[1])
	token, tokenErr := strconv.ParseUint(parts[2], 10, 64)
	f := Fields{Key: key, Token: token, ID: ID(parts[3])}
	if keyErr != nil || tokenErr != nil || token == 0 || !f.ID.IsDetached() || f.String() != text {
		return Fields{}, errMalformed
	}
	return f, nil
}

// ID is a request ID. From a lock's first ticket on, it consists of a letter for its state, a part
// that all of that lock's IDs share, and a part of its own.
type ID string

const (
	detached, attached, revoked = "t", "a", "r"

	sharedLength, ownLength = 15, 20
	idLength                = 1 + sharedLength + ownLength
	keptLength              = idLength - ownLength/2             // the part of its ID that a kept ticket retains
	alphabet                = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567" // of rand.Text
)

// NextDetached returns a new ID for the ticket that follows the lease with this ID.
func (id ID) NextDetached() ID { return id.next(detached) }

// NextAttached returns a new ID for the holder that follows the ticket with this ID.
func (id ID) NextAttached() ID { return id.next(attached) }

// NextRevoked returns a new ID for the lease that keeps the key while this ID's holder is stopping.
func (id ID) NextRevoked() ID { return id.next(revoked) }

// NextKept returns a new ID for a lease that waits for the same ticket as this detached one.
func (id ID) NextKept() ID { return id[:keptLength] + ID(rand.Text()[:idLength-keptLength]) }

// SameTicket reports whether two leases wait for the same ticket.
func (id ID) SameTicket(other ID) bool {
	return id.IsDetached() && other.IsDetached() && id[:keptLength] == other[:keptLength]
}

// IsRevoked reports whether the ID comes from NextRevoked.
func (id ID) IsRevoked() bool { return id.shared() != "" && strings.HasPrefix(string(id), revoked) }

func (id ID) next(state string) ID {
	shared := id.shared()
	if shared == "" {
		shared = rand.Text()[:sharedLength]
	}
	return ID(state + shared + rand.Text()[:ownLength])
}

// IsDetached reports whether the lease with this ID waits to be attached.
func (id ID) IsDetached() bool { return id.shared() != "" && strings.HasPrefix(string(id), detached) }

// SameLock reports whether two IDs belong to one lock that has been handed over.
func (id ID) SameLock(other ID) bool { return id.shared() != "" && id.shared() == other.shared() }

// shared returns the part that a lock's IDs share, or "" if the ID is not of that form.
func (id ID) shared() string {
	if len(id) != idLength || strings.Trim(string(id[1:]), alphabet) != "" {
		return ""
	}
	return string(id[1 : 1+sharedLength])
}
