#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Builds the two versions between which test/crash upgrades a cluster, into
# .build/versions:
#   previous   cleatd of the last release
#   next       cleatd of this source, with a newer data format
# Without git's history, as in a source archive, there is no previous one.
set -eu
cd "$(dirname "$0")/../.."
out=$PWD/.build/versions
release=6509fb79 # 0.1.0
mkdir -p "$out"

if ! commit=$(git rev-parse --verify --quiet "$release^{commit}" 2>/dev/null); then
	echo "git has no older version: the test of upgrades will not run" >&2
	rm -f "$out/previous"
elif [ "$commit" != "$(cat "$out/commit" 2>/dev/null)" ] || [ ! -e "$out/previous" ]; then
	rm -rf "$out/source"
	mkdir "$out/source"
	git archive "$commit" | tar -x -C "$out/source"
	(cd "$out/source" && go build -ldflags '-s -w' -o "$out/previous" ./cmd/cleatd)
	rm -rf "$out/source"
	echo "$commit" >"$out/commit"
fi

sed 's/^const Format = .*/& + 1/' internal/state/format.go >"$out/format.go"
echo "{\"Replace\": {\"$PWD/internal/state/format.go\": \"$out/format.go\"}}" >"$out/overlay.json"
go build -overlay "$out/overlay.json" -ldflags '-s -w' -o "$out/next" ./cmd/cleatd
