#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Runs the parts of `make long` that have not yet passed on this commit. A part that fails
# does not stop the others. Each leaves its output in .build/long/COMMIT/PART.log, and one
# that passes also leaves PART.passed. A pass with uncommitted changes, or with a variable
# that changes a part, does not count for a later run.
#   long.sh TAGS [PART...]
set -uo pipefail
cd "$(dirname "$0")/../.."
tags=$1
shift
unset MAKEFLAGS # make -i would hide the failure of a part

go_test() { bash packaging/dev/named.sh -tags "$tags,integration" "$@"; }
# The tags do not apply to the programs of other projects.
foreign_go() { GOFLAGS='-buildvcs=false -trimpath' go "$@"; }

parts=(sessions buckets compat daemon soak join storage dapr vitess fleet life
	kubernetes kubernetes-storage kubernetes-bench compare-memory compare-failures compare-teams)

run_part() {
	if [[ $1 =~ ^(sessions|kubernetes|compare-.*)$ && $EUID != 0 ]]; then
		echo "the part $1 needs root" >&2 # its tests would skip themselves
		return 1
	fi
	case $1 in
	sessions)
		make versions
		go_test ./test/session -long-leases -all-forms -renewals 100
		;;
	buckets)
		make minio
		go_test ./internal/backup/s3 -run Bucket -minio
		go_test ./test/session -run Bucket -minio
		go_test -v ./test/crash -run Disaster_ -minio -backup-every 10s
		;;
	compat)
		go_test ./test/compat -every-listener
		go_test ./test/compat -v -timeout 2h -run Random -ops 1000000
		;;
	daemon)
		go_test -v ./daemon/api -run StopsReading -events 1000000
		go_test -v ./daemon -run ThousandsOfLeases -leases 100000
		go_test -v ./daemon -run 'CertificateRenewal_FailsNoRequest|CARotation_FailsNoConnection' -lives 34 -election-timeout 500ms
		go_test -v ./daemon -run FinishesUnderCompactions -compared-keys 1000000 -compaction-interval 5s
		;;
	soak)
		go_test -v ./daemon -run Soak_ -soak "${SOAK:-40000}"
		;;
	join)
		go_test -v ./test/crash -run Join_ -keys 2500000 -value 2048 -election-timeout 500ms
		;;
	storage)
		go_test ./raft/internal/storage -run IsRefusedOrWhole -every-bit
		;;
	kubernetes)
		make node helm image minio ARCHES="$(go env GOHOSTARCH)"
		foreign_go test -C test/kubernetes -timeout 90m -count 1 -v . -rounds 20
		foreign_go test -C test/kubernetes -count 1 ./schema
		;;
	kubernetes-storage)
		test/kubernetes/storage.sh
		;;
	kubernetes-bench)
		make bench BENCH='-kubernetes -rounds 1 -out .build/bench/kubernetes'
		;;
	*)
		make "$1"
		;;
	esac
}

for part in "$@"; do
	if [[ " ${parts[*]} " != *" $part "* ]]; then
		echo "there is no part $part; the parts are: ${parts[*]}" >&2
		exit 2
	fi
done

# checked_out prints the commit, or "uncommitted" if the files are not those of one.
checked_out() {
	local changes
	changes=$(git status --porcelain) && [ -z "$changes" ] && git rev-parse --short=12 HEAD || echo uncommitted
}

commit=$(checked_out)
results=.build/long/$commit
if [ "$commit" = uncommitted ] || env | grep -qE '^(FOR|SEED|SEQUENCES|SOAK|STORES|FAULTS|ROWS|UNCAPPED|PHASE)='; then
	results=.build/long/once
	rm -rf "$results"
fi
mkdir -p "$results"

code=0
for part in ${*:-${parts[*]}}; do
	[ ! -e "$results/$part.passed" ] || continue
	echo "== $part"
	began=$SECONDS
	# Not in a condition, where bash would ignore set -e.
	(
		set -e
		run_part "$part"
	) 2>&1 | tee "$results/$part.log"
	if [ "${PIPESTATUS[0]}" != 0 ]; then
		code=1
	elif [ "$(checked_out)" != "$commit" ]; then
		echo "the checkout has changed during the part $part, so it does not count" >&2
		exit 1
	else
		echo "passed in $(((SECONDS - began + 59) / 60)) min" >"$results/$part.passed"
	fi
done

echo "== make long on $commit"
for part in "${parts[@]}"; do
	state="not run"
	[ ! -e "$results/$part.log" ] || state="NOT PASSED, see $results/$part.log"
	[ ! -e "$results/$part.passed" ] || state=$(<"$results/$part.passed")
	printf '%-20s %s\n' "$part" "$state"
done
exit $code
