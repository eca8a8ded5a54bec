package script

import (
	"slices"
	"strconv"
	"time"
)

// Priority orders the calls that wait for a connection. The smallest goes first.
type Priority uint8

// The priorities.
const (
	Renewal Priority = iota
	Release
	Normal
	CleanUp
)

// A Call is one step on one lock.
type Call struct {
	Script        Script
	Keys          []string
	Priority      Priority
	NeedsReplicas bool // the result counts only when the required replicas have confirmed it
	Asking        bool // send ASKING first, to follow a cluster's ASK redirect
	Confirmation  Confirmation

	store *Store
	args  []string
	alone bool // it shares no script
}

// Confirmation asks more replicas than are required to confirm a call with NeedsReplicas. The call does not
// fail if they do not.
type Confirmation struct {
	Replicas int
	Within   time.Duration
}

// At returns the call with another priority.
func (c Call) At(p Priority) Call {
	c.Priority = p
	return c
}

// Declare returns the call with another request's tombstone as its last key. That is the call to
// make after the reply [Undeclared].
func (c Call) Declare(id string) Call {
	c.Keys = append(slices.Clip(c.Keys), c.Keys[0]+tombstoneInfix+id)
	return c
}

// withReaders returns the call with a script that includes readers.lua, and the key that it needs.
func (c Call) withReaders(script Script) Call {
	c.Script = script
	c.Keys = append(slices.Clip(c.Keys), c.Keys[0]+ReadersSuffix)
	return c
}

// StateOnly returns the call with only the lock's state declared. While a cluster migrates a hash slot,
// it refuses calls with several keys unless all of them exist.
func (c Call) StateOnly() Call {
	c.Keys = c.Keys[:1]
	return c
}

// Alone returns the call with a script to itself.
func (c Call) Alone() Call {
	c.alone = true
	return c
}

// Ungroup turns off [Store.SetGrouped] for the call's Store.
func (c Call) Ungroup() { c.store.SetGrouped(false) }

// Joins reports whether one command can make both calls.
func (c Call) Joins(other Call) bool {
	_, sha := c.Script()
	_, otherSHA := other.Script()
	alike := sha == otherSHA && len(c.Keys) == len(other.Keys)
	eitherAlone := c.alone || other.alone
	return alike && !eitherAlone && c.store.grouped.Load()
}

// Command returns the command for calls that join each other, with the layout of calls.lua.
func Command(calls []*Call, withSource bool) []any {
	first := calls[0]
	source, sha := first.Script()
	args := make([]any, 0, 7+len(calls)*(len(first.Keys)+len(first.args)))
	if withSource {
		args = append(args, "eval", source)
	} else {
		args = append(args, "evalsha", sha)
	}
	args = append(args, len(calls)*len(first.Keys))
	for _, c := range calls {
		for _, key := range c.Keys {
			args = append(args, key)
		}
	}
	s := first.store
	args = append(args, s.channel, s.retention, strconv.FormatBool(s.Pinned()), len(calls))
	for _, c := range calls {
		for _, arg := range c.args {
			args = append(args, arg)
		}
	}
	return args
}
