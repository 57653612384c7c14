#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Runs the tests of packaging/lab on the packages and the image in dist, and prints the
# commands and output of the three-machine cluster. It first builds into .build/lab:
#   older/         the same packages with a lower version
#   broken_apply   a cleatd that hangs when a certain key is put
#   systemd-*.rpm  an empty package in place of Fedora's systemd
#   lab.sh TAGS [ARGUMENTS OF go test]
set -eu
cd "$(dirname "$0")/../.."
tags=$1
shift
top=$PWD
out=$PWD/.build/lab
arch=$(go env GOHOSTARCH)
skipped=$out/skipped

rm -rf "$out"
mkdir -p "$out/older"
cp -r "dist/stage/$arch" "$out/stage"
(
	CLEAT_VERSION=0.0.9
	export CLEAT_VERSION
	go build -ldflags "$(sh packaging/version.sh ldflags)" -o "$out/stage/usr/bin/" ./cmd/...
	VERSION=$CLEAT_VERSION
	SOURCE_DATE_EPOCH=$(sh packaging/version.sh epoch)
	MTIME=$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y-%m-%dT%H:%M:%SZ)
	ARCH=$arch
	export VERSION SOURCE_DATE_EPOCH MTIME ARCH
	cd "$out/stage"
	for kind in deb rpm; do
		"$top/.build/tools/nfpm" package -f "$top/packaging/nfpm.yaml" -p $kind -t "$out/older/" >/dev/null
	done
)
rm -rf "$out/stage"

overlay=$(sh test/mutants/overlay.sh broken_apply)
go build -overlay "$overlay" -tags "$tags" -ldflags '-s -w' -o "$out/broken_apply" ./cmd/cleatd

cat >"$out/systemd.yaml" <<'END'
name: systemd
arch: all
version: "257"
maintainer: packaging/dev/lab.sh
description: stands in for the systemd package that cleat depends on
license: none
provides: [/bin/sh]
END
.build/tools/nfpm package -f "$out/systemd.yaml" -p rpm -t "$out/" >/dev/null

sh packaging/dev/setup.sh podman
go build -o .build/verdict ./tools/verdict
code=0
# The comparison with etcd belongs to make compare-memory.
go test -tags "$tags,integration" -json -count 1 -vet=off -timeout 45m ./packaging/lab -session "$out/session" -skip '^TestMemory_ComparedWithEtcd$' "$@" | .build/verdict "$skipped" || code=1
if [ -s "$skipped" ]; then
	echo "No machine was booted: $(head -n 1 "$skipped" | sed 's/^[^ ]* //')"
fi
if [ -s "$out/session" ]; then
	cat "$out/session"
fi
exit $code
