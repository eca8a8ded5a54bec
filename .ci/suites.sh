# These functions of .ci/run keep the gate from passing because a test was skipped or saw nothing.

# run_named DIR PATTERN [FLAG...] runs a package's matching tests, and keeps the details for require_passed.
run_named() {
	local dir=$1 pattern=$2
	shift 2
	if ! GORACE=atexit_sleep_ms=0 go -C "$dir" test -vet=off -race -count=1 -parallel 4 -timeout 20m -v -run "$pattern" . "$@" >"$scratch/named" 2>&1; then
		grep -vE '^ *(=== |--- PASS)' "$scratch/named"
		return 1
	fi
	tail -n 1 "$scratch/named"
}

# require_passed TEST... fails unless the latest run_named has run these tests, and has not skipped them.
require_passed() {
	local test
	for test in "$@"; do
		if ! grep -qF -- "--- PASS: $test (" "$scratch/named"; then
			echo "ci: $test did not run, or was skipped"
			return 1
		fi
	done
}

# require_suite BACKEND DIR TEST [CHECKS] runs a conformance suite, or its matching checks.
require_suite() {
	local backend=$1 dir=$2 test=$3 checks=${4:-.}
	mark_log
	run_named "$dir" "^$test\$/$checks"
	require_passed "$test"
	if ! grep -E ': [1-9][0-9]* passed, 0 failed, ' "$scratch/named"; then
		echo "ci: no check of $test ran"
		return 1
	fi
	require_exercised "$backend" "$dir" "$test"
}

# require_exercised BACKEND DIR TEST gives each check that was not exercised since mark_log one more run, alone.
require_exercised() {
	local backend=$1 dir=$2 test=$3 skip check
	for skip in $(not_exercised); do
		check=${skip#"$backend":}
		if [ "$check" = "$skip" ]; then
			echo "ci: $skip was not exercised, and .ci/run does not know its test"
			return 1
		fi
		if grep -q "^$test/$check " .ci/not-exercised; then continue; fi
		echo "ci: $test/$check was not exercised, and runs again alone"
		run_named "$dir" "^$test\$/^$check\$"
		require_passed "$test/$check"
	done
}

mark_log() { logged=$(wc -l <"$LOCKER_CONFORMANCE_REPEATS"); }

# not_exercised prints BACKEND:CHECK for each skip.
not_exercised() { awk -v logged="$logged" 'NR > logged && /^[^\t]/ && $3 == "skipped:" { print $1 $2 }' "$LOCKER_CONFORMANCE_REPEATS"; }
