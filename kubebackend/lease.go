package kubebackend

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// This file defines the stored format.

const (
	manager          = "locker" // in managedFields
	typeLabel        = "locker/type"
	endLabel         = "locker/ends" // lets the server select the Leases to clean up
	recordAnnotation = "locker/record"
	microTime        = "2006-01-02T15:04:05.000000Z07:00"
)

// lease is the part of a coordination.k8s.io/v1 Lease that the backend uses.
type lease struct {
	Metadata struct {
		Name            string            `json:"name"`
		UID             string            `json:"uid,omitempty"`
		ResourceVersion string            `json:"resourceVersion,omitempty"`
		Labels          map[string]string `json:"labels"`
		Annotations     map[string]string `json:"annotations"`
		ManagedFields   []managedFields   `json:"managedFields,omitempty"`
	} `json:"metadata"`
	Spec struct {
		HolderIdentity       string `json:"holderIdentity,omitempty"`
		LeaseDurationSeconds int64  `json:"leaseDurationSeconds,omitempty"`
		RenewTime            string `json:"renewTime"`
	} `json:"spec"`
}

type managedFields struct {
	Manager string
	Time    time.Time
}

// record is the value of recordAnnotation. The holder and duration in the spec are only for people.
type record struct {
	Key    string        `json:"key"`
	ID     string        `json:"id,omitempty"`
	Holder string        `json:"holder,omitempty"`
	Token  uint64        `json:"token"`
	TTL    time.Duration `json:"ttl"`
	Nonce  string        `json:"nonce"` // the server ignores a write that changes nothing
}

var notInName = regexp.MustCompile(`[^a-z0-9]+`)

// leaseName returns a valid name that shows the start of the key. The hash tells keys apart.
func leaseName(key string) string {
	slug := notInName.ReplaceAllString("locker-"+strings.ToLower(asciiOnly(key)), "-")
	hash := sha256.Sum256([]byte(key))
	return fmt.Sprintf("%s-%x", strings.TrimSuffix(slug[:min(len(slug), 47)], "-"), hash[:16])
}

// isForeignName reports whether no key has a Lease of that name.
func isForeignName(name string) bool { return !strings.HasPrefix(name, "locker-") }

// asciiOnly keeps names independent of the Unicode tables of a Go release.
func asciiOnly(text string) string {
	return strings.Map(func(r rune) rune { return min(r, unicode.MaxASCII) }, text)
}

// printable replaces the characters that would disturb a terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return unicode.ReplacementChar
	}, text)
}

// encodeLease returns the Lease that replaces version old. now is an estimate of the server's clock.
func encodeLease(key string, old casbackend.Version, rec casbackend.Record, now time.Time) []byte {
	var l lease
	l.Metadata.Name = leaseName(key)
	l.Metadata.UID, l.Metadata.ResourceVersion = splitVersion(old)
	value, _ := json.Marshal(record{key, rec.ID, rec.Holder, rec.Token, rec.TTL, rand.Text()})
	l.Metadata.Annotations = map[string]string{recordAnnotation: string(value)}
	l.Metadata.Labels = map[string]string{
		typeLabel:                      "lock",
		endLabel:                       strconv.FormatInt(now.Add(rec.TTL).Unix(), 10),
		"app.kubernetes.io/managed-by": manager,
	}
	l.Spec.RenewTime = now.UTC().Format(microTime)
	switch {
	case rec.TTL > locker.MaxTTL: // part of a job record, which has no holder
		l.Metadata.Labels[typeLabel] = "record"
	case rec.TTL > 0:
		l.Spec.HolderIdentity = printable(cmp.Or(rec.Holder, rec.ID))
		l.Spec.LeaseDurationSeconds = int64((rec.TTL + time.Second - 1) / time.Second)
	}
	body, _ := json.Marshal(l) // strings and numbers cannot fail
	return body
}

// A version includes the UID, because a PUT with only a resourceVersion recreates a deleted Lease.
func (l *lease) version() casbackend.Version {
	return casbackend.Version(l.Metadata.UID + "/" + l.Metadata.ResourceVersion)
}

func splitVersion(v casbackend.Version) (uid, resourceVersion string) {
	uid, resourceVersion, _ = strings.Cut(string(v), "/")
	return uid, resourceVersion
}

// entry decodes the Lease. It fails for one that this package did not write under that name.
func (l *lease) entry(now time.Time) (casbackend.Entry, error) {
	var rec record
	if json.Unmarshal([]byte(l.Metadata.Annotations[recordAnnotation]), &rec) != nil || leaseName(rec.Key) != l.Metadata.Name {
		return casbackend.Entry{}, fmt.Errorf("the Lease %q has no valid %s annotation: delete it if nothing else uses it",
			l.Metadata.Name, recordAnnotation)
	}
	return casbackend.Entry{
		Record: casbackend.Record{ID: rec.ID, Holder: rec.Holder, Token: rec.Token, TTL: rec.TTL},
		Key:    rec.Key, Version: l.version(), Written: l.written(), Now: now,
	}, nil
}

// written returns the server's time of the last write. If someone has cleared managedFields, the
// server no longer records it, and the writer's estimate stands in.
func (l *lease) written() time.Time {
	for _, fields := range l.Metadata.ManagedFields {
		if fields.Manager == manager && !fields.Time.IsZero() {
			return fields.Time
		}
	}
	estimate, _ := time.Parse(time.RFC3339, l.Spec.RenewTime)
	return estimate
}
