package command

import (
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// typographicDashes are what word processors and web pages make of "-" and "--". A flag that starts
// with one is an operand to the parser, so messages about that operand need a hint.
const typographicDashes = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212"

// dashHint returns advice if word is a flag that was written with a typographic dash, or else "".
func dashHint(word string) string {
	rest := strings.TrimLeft(word, "-"+typographicDashes)
	dashes := strings.TrimSuffix(word, rest)
	if !strings.ContainsAny(dashes, typographicDashes) {
		return ""
	}
	name, _, _ := strings.Cut(rest, "=") // the value may be a secret
	meant := "--" + name
	if utf8.RuneCountInString(name) == 1 {
		meant = "-" + name
	}
	return fmt.Sprintf("%q has a typographic dash; did you mean %s?", dashes+name, meant)
}

// firstDashHint returns the dashHint of the first operand that has one. It ignores what follows "--"
// and the arguments of run's job, which are data.
func (c commandLine) firstDashHint() string {
	if c.dashes {
		return ""
	}
	for _, word := range c.operands {
		hint := dashHint(word)
		if hint != "" || c.isRun() {
			return hint
		}
	}
	return ""
}

// explainDashes adds advice to a command's failure that a typographic dash may have caused.
func (c commandLine) explainDashes(err error) error {
	hint := c.firstDashHint()
	if hint == "" {
		return err
	}
	if _, ok := errors.AsType[usageError](err); ok {
		return usagef("%w; %s", err, hint)
	}
	if !c.isRun() && errors.Is(err, exitError(exitNo)) { // the flag was taken for a key
		advise("%s", hint)
	}
	return err
}
