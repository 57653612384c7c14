#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Runs all tests, even after failures, and lists the skipped ones at the end.
#   test.sh TAGS
set -uo pipefail
cd "$(dirname "$0")/../.." || exit 1
# The tag is in GOFLAGS because go list needs it too: without it, go list omits the
# packages that have only integration tests. It selects test files only, so nothing
# is compiled again.
tags=$1,integration
export GOFLAGS="$GOFLAGS -tags=$tags"
race=$(sh packaging/dev/setup.sh race)
skipped=.build/skipped
# Tests of the simulator that need flags; docs/internals/simulation.md has their commands.
on_request='^(TestReplay|TestMutants_AreCaught|TestSimulation_CoversTheCore)$'

# run tests packages, with the reasons of skipped tests in the file $skipped.
run() {
	echo "go test $*" | sed 's|github.com/cleatd/cleat|.|g'
	go test -json -vet=off -timeout 60m -p "$(nproc)" "$@" | .build/verdict "$skipped"
}

# The packages, with the race detector. The slowest start first, so that none runs
# alone at the end.
packages() {
	local skipped=.build/skipped.packages code=0 again names overlay package name
	: >$skipped
	# shellcheck disable=SC2046,SC2086 # lists of words
	[ -z "$race" ] || export CGO_ENABLED=1
	run $race ./daemon ./cmd/cleatd ./api ./ctl $(go list ./... | grep -vE '/cleat/(test/.*|packaging/lab|daemon|cmd/cleatd|api|ctl)$') || code=1
	export CGO_ENABLED=0 # as in the released programs
	# Tests that skip themselves under the race detector (internal/unraced) run here
	# without it.
	again=$(sed -n 's/^\([^ ]*\) \([^ /:]*\)[^ ]*: unraced: .*/\1 \2/p' $skipped | sort -u)
	sed -i '/: unraced: /d' $skipped
	if [ -n "$again" ]; then
		names=$(echo "$again" | cut -d' ' -f2 | paste -sd'|')
		run -run "^($names)\$" $(echo "$again" | cut -d' ' -f1 | uniq) || code=1
	fi
	# These show that a broken rule is noticed, and are built with it.
	overlay=$(sh test/mutants/overlay.sh broken_apply broken_seal) || return
	while read -r _ package name; do
		bash packaging/dev/named.sh -vet=off -timeout 10m -overlay "$overlay" -tags "$tags,mutant" -run "^$name\$" "$package" </dev/null || code=1
	done < <(grep -h '^Test: ' test/mutants/programs/broken_{apply,seal}.patch)
	return $code
}

# The tests of the built programs, which the race detector cannot check.
programs() {
	local skipped=.build/skipped.programs code=0
	: >$skipped
	export CGO_ENABLED=0
	# shellcheck disable=SC2046 # a list of words
	run ./test/compat ./test/session ./test/crash $(go list ./test/... | grep -vE '/cleat/test/(compat|session|crash|simulation|model)$') || code=1
	go test -C packaging/tools -vet=off ./... || code=1
	return $code
}

# What only computes gets the CPU time that the other tests leave, because their members
# hold elections when they are starved.
computations() {
	local skipped=.build/skipped.computations code=0
	: >$skipped
	export CGO_ENABLED=0
	renice -n 19 -p $BASHPID >/dev/null
	make --no-print-directory check || code=1
	run -skip "$on_request" ./test/simulation ./test/model || code=1
	return $code
}

mkdir -p .build
: >"$skipped"
trap 'sh packaging/dev/setup.sh missing' EXIT
go build -o .build/verdict ./tools/verdict || exit 1

# Most tests of the programs wait, so that the packages are tested and checked at the
# same time.
failed=0
packages >.build/packages 2>&1 &
packages=$!
computations >.build/computations 2>&1 &
computations=$!
programs || failed=1
wait $packages || failed=1
cat .build/packages
wait $computations || failed=1
cat .build/computations
cat .build/skipped.{packages,programs,computations} >"$skipped"
exit $failed
