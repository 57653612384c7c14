#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Runs tests, even after failures, and lists the skipped ones at the end.
#   test.sh quick TAGS    the tests of make test, which need only Go
#   test.sh daemon TAGS   the first part of what make ci adds
#   test.sh ci TAGS       the second part
#   test.sh rest TAGS     those that make test-all adds to these
# shellcheck disable=SC2046,SC2086 # lists of words
# shellcheck disable=SC2317 # lane calls the functions by name
set -uo pipefail
cd "$(dirname "$0")/../.." || exit 1
# The comparisons with etcd that make test runs: those of keys, leases and watches.
core='^Test(Put|Range|Delete|Txn|Compact|Lease|Watch)'
# The directories whose tests make ci runs under the race detector. make test-all adds the others.
ci_trees='daemon|raft|watch|lease'
# The suites below test that make ci runs. They need no browser, package or machine image.
ci_suites=(session crash upgrade history witness)
# This test of upgrade needs the programs of make faulty, so make test-all runs it.
at_any_date='^TestDataDirectory_IsServedAtAnyDate$'

# The race detector makes these dependencies up to a hundred times slower, so they are not
# instrumented: the arithmetic of TLS and passwords, regexp, and Pebble's loops that
# overwrite released buffers. Do not add a package that publishes data with sync/atomic or
# sync.Once: the detector would miss that synchronization, and report races. It would also
# miss their small allocations, unless the experiment sizespecializedmalloc is off.
uninstrumented=(
	crypto/internal/fips140/{bigmod,edwards25519/field,mlkem,nistec/fiat,sha3}
	golang.org/x/crypto/{blowfish,scrypt} regexp github.com/cockroachdb/pebble/v2/internal/invariants
)

# By default, the race detector sleeps for a second before a program exits. It also clears
# its records of a large allocation by mapping new pages, which then fault one by one; below
# this threshold it overwrites them, which needs up to a fifth more memory.
race_options="atexit_sleep_ms=0 clear_shadow_mmap_threshold=$((64 << 20))"

# run tests packages, with the reasons of skipped tests in the file $skipped.
run() {
	echo "go test $*" | sed 's|github.com/cleatd/cleat|.|g'
	go test -json -vet=off -timeout 60m -p "$(nproc)" "$@" | .build/verdict "$skipped"
}

# Each stage has up to three lanes, which run at the same time because most tests wait more than
# they compute. The slowest packages start first, so that none runs alone at the end.

quick_packages() { run -p $(($(nproc) + 1)) ./daemon ./raft ./daemon/api ./...; }

quick_programs() { run -parallel $((2 * $(nproc))) -run "$core" ./test/compat; }

# The search starts a seed on each processor at once, and each keeps its disks in /dev/shm.
quick_computations() { run -run KeepsAllRules ./test/simulation -runs 4 -processors 2; }

# raced runs tests under the race detector. make test needs only Go, so it cannot use the
# detector, which needs a C compiler.
raced() {
	local cgo=0 race
	race=$(sh packaging/dev/setup.sh race)
	[ -z "$race" ] || cgo=1
	CGO_ENABLED=$cgo GORACE=$race_options GOEXPERIMENT=${race:+nosizespecializedmalloc} \
		GOFLAGS="$GOFLAGS$(printf ' -gcflags=%s=-race=false' "${uninstrumented[@]}")" \
		run $race "$@"
}

# unraced runs the tests that have skipped themselves under the race detector (test/support/unraced),
# unless they have no build tag and so are part of make test.
unraced() {
	local package name names='' packages=''
	while read -r package name; do
		if grep -l "^func $name(" "$package"/*_test.go | xargs grep -q '^//go:build.*integration'; then
			names+="|$name" packages+=" $package"
		fi
	done < <(sed -n 's|^github.com/cleatd/cleat\([^ ]*\) \([^ /:]*\)[^ ]*: unraced: .*|.\1 \2|p' "$skipped")
	sed -i '/: unraced: /d' "$skipped"
	[ -z "$names" ] || run -run "^(${names#|})\$" $(printf '%s\n' $packages | sort -u)
}

# The tests of daemon run whole members, so the race detector sees all of a member's code.
# They run one after the other and mostly wait, so two processes share them. They have a stage
# of their own: beside other suites, three such members got a quarter of a processor, and
# missed their heartbeats.
daemon_packages() {
	local code=0 first_half='^Test[A-JS-Z]' first
	raced -exec true ./daemon >/dev/null # compiles once what the next two would each compile
	raced -run "$first_half" ./daemon &
	first=$!
	raced -skip "$first_half" ./daemon || code=1
	wait $first || code=1
	unraced || code=1
	return $code
}

daemon_computations() { make --no-print-directory check; }

ci_packages() {
	local code=0
	raced ./daemon/api ./raft $(go list ./... | grep -E "/cleat/($ci_trees)(/|\$)" | grep -vE '/cleat/(daemon|daemon/api|raft)$') || code=1
	unraced || code=1
	return $code
}

# The race detector cannot check the built programs that these test.
ci_programs() {
	local code=0
	run -parallel $((2 * $(nproc))) -skip "$core" ./test/compat || code=1
	run -skip "$at_any_date" "${ci_suites[@]/#/./test/}" || code=1
	return $code
}

rest_packages() {
	local code=0 overlay package name
	raced ./kv ./pki ./internal/state ./test/support/... $(go list ./... | grep -vE "/cleat/($ci_trees|test|packaging/lab)(/|\$)") || code=1
	unraced || code=1
	# These show that a broken rule is noticed, and are built with it.
	overlay=$(sh test/mutants/overlay.sh broken_apply broken_seal) || return
	while read -r _ package name; do
		bash packaging/dev/named.sh -vet=off -timeout 10m -overlay "$overlay" -tags "$tags,integration,mutant" -run "^$name\$" "$package" </dev/null || code=1
	done < <(grep -h '^Test: ' test/mutants/programs/broken_{apply,seal}.patch)
	return $code
}

# These are the suites that no other lane runs; released and mutants are part of make test.
# Only make life runs life, and only make compare-failures and compare-teams run their tests.
rest_programs() {
	local code=0 others
	others=$(IFS='|' && echo "${ci_suites[*]}|compat|support/.*|simulation|model|released|mutants|life")
	run -skip '^Test(SingleFailures|Teams)_' ./test/ui $(go list ./test/... | grep -vE "/cleat/test/(ui|$others)\$") || code=1
	run -run "$at_any_date" ./test/upgrade || code=1
	go test -C packaging/tools -vet=off ./... || code=1
	# The test of memory overloads the machine by itself, so only make lab runs it.
	# Following all pages of the manual takes too long here, too.
	[ "$(id -u)" != 0 ] || sh packaging/dev/lab.sh "$tags" -skip '^TestMemory_|^TestManual_OtherPages$' || code=1
	return $code
}

rest_computations() {
	local code=0
	make --no-print-directory elsewhere || code=1
	# The skipped tests need flags; docs/internals/simulation.md has their commands.
	run -skip '^(TestReplay|TestMutants_AreCaught|TestSimulation_CoversTheCore)$|KeepsAllRules' ./test/simulation ./test/model || code=1
	run -run KeepsAllRules ./test/simulation -seed 5 -runs 16 || code=1 # make test has run the first four
	return $code
}

# lane NAME NICENESS runs one lane of this stage. It has the tag integration, except for
# the packages of make test. The tag is in GOFLAGS because go list needs it too.
lane() {
	local skipped=.build/skipped.$1
	trap 'exit 130' INT # a lane in the background would otherwise ignore Ctrl-C
	: >"$skipped"
	declare -F "${stage}_$1" >/dev/null || return 0
	[ "$2" = 0 ] || renice -n "$2" -p $BASHPID >/dev/null 2>&1
	[ "${stage}_$1" = quick_packages ] || export GOFLAGS="$GOFLAGS -tags=$tags,integration"
	"${stage}_$1"
}

stage=$1 tags=$2 failed=0
mkdir -p .build
go build -o .build/verdict ./tools/verdict || exit 1

# Computations get the CPU time that the others leave, because starved members hold elections.
lane computations 19 >.build/computations 2>&1 &
computations=$!
lane programs 0 >.build/programs 2>&1 &
programs=$!
lane packages 0 || failed=1
wait $programs || failed=1
cat .build/programs
wait $computations || failed=1
cat .build/computations

sort -u .build/skipped.{packages,programs,computations} | sed 's|^github.com/cleatd/cleat/|  |' >.build/skipped
[ ! -s .build/skipped ] || { echo "Skipped tests:" && cat .build/skipped; }
[[ $stage != @(ci|rest) ]] || sh packaging/dev/setup.sh missing
exit $failed
