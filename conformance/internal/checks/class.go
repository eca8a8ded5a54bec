package checks

// Class is the kind of guarantee that a failed assertion violates. Exclusion and Fencing are safety
// violations. An assertion may use them only if it would fail on a machine of any speed.
type Class uint8

// The classes, in increasing order of severity.
const (
	Hygiene   Class = iota + 1 // a wrong error or report, a leak, or a faulty harness
	Liveness                   // something failed, was late or did not happen
	Fencing                    // a token is invalid, changed or did not increase
	Exclusion                  // two holders could have valid leases at once
)

// String returns the name of the class in lower case, or "" for the zero Class.
func (c Class) String() string {
	return map[Class]string{
		Hygiene: "hygiene", Liveness: "liveness", Fencing: "fencing", Exclusion: "exclusion",
	}[c]
}

// Safety reports whether c is Exclusion or Fencing.
func (c Class) Safety() bool { return c == Exclusion || c == Fencing }

// ifSucceeded classifies a call that should have been refused. Success has the given class. Any
// other result, such as a timeout, endangers nobody and may be due to a slow machine.
func ifSucceeded(err error, class Class) Class {
	if err == nil {
		return class
	}
	return Liveness
}
