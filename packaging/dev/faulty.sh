#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Builds the programs of test/faults into .build/faults:
#   cleatd          cleatd with a wall clock that a test can shift
#   broken_reads, broken_acks, broken_watches
#                   the same, each with one broken rule that the tests must detect
# The files of the clock are in clock/. An overlay adds them to cmd/cleatd, so
# that the product's sources do not contain them.
#   faulty.sh TAGS
set -eu
cd "$(dirname "$0")/../.."
tags=$1
out=$PWD/.build/faults
mkdir -p "$out"

files=
for file in packaging/dev/clock/*.txt; do
	name=fault$(basename "$file" .txt)
	files="$files${files:+,}\"$PWD/cmd/cleatd/$name\": \"$PWD/$file\""
done

# build NAME [MUTANT]
build() {
	overlay=$(ALSO=$files sh test/mutants/overlay.sh ${2:+"$2"})
	go build -overlay "$overlay" -tags "$tags" -ldflags '-s -w' -o "$out/$1" ./cmd/cleatd
}
build cleatd
for rule in broken_reads broken_acks broken_watches; do
	build $rule $rule
done
