#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Runs go test, and fails if no test ran. Otherwise a target in the
# Makefile would silently stop running a test that was renamed.
#   named.sh ARGUMENTS OF go test
set -uo pipefail
mkdir -p .build
output=.build/named.$$
trap 'rm -f "$output"' EXIT
go test -timeout 60m -count 1 "$@" 2>&1 | tee "$output" || exit 1
if grep -q -e 'no tests to run' -e 'no test files' "$output"; then
	echo "no test ran: go test $*" >&2
	exit 1
fi
