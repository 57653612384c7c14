#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Builds archives with cleatctl for Linux, macOS and Windows, each with a bill of
# materials beside it. All files have the same date and owner, so that the archives
# of a commit are reproducible.
#   dist.sh [OS/ARCH...]
set -eu
umask 022
cd "$(dirname "$0")/.."
[ $# -gt 0 ] || set -- linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64
case $* in
*windows/*) command -v zip >/dev/null || { echo "make dist: the archive for Windows needs zip: sudo apt-get install zip" >&2; exit 1; } ;;
esac
version=$(sh packaging/version.sh version)
epoch=$(sh packaging/version.sh epoch)
ldflags=$(sh packaging/version.sh ldflags)
work=$PWD/dist/archives

rm -rf "$work" dist/cleatctl_* dist/SHA256SUMS
for target in "$@"; do
	os=${target%/*} arch=${target#*/}
	name=cleatctl_${version}_${os}_${arch}
	mkdir -p "$work/$name"
	export GOOS="$os" GOARCH="$arch"
	# shellcheck disable=SC2016 # a variable of the template
	go list -deps -f '{{if and .Module .Module.Main}}{{$in := .ImportPath}}{{range .GoFiles}}{{$in}}/{{.}} {{end}}{{end}}' ./cmd/cleatctl |
		sed 's|github.com/cleatd/cleat/|./|g' | # import paths to relative paths
		while read -r files; do
			# shellcheck disable=SC2086 # a list of words; tests need not compile for other systems
			[ -z "$files" ] || go vet $files || exit 1
		done
	go build -ldflags "$ldflags" -o "$work/$name/" ./cmd/cleatctl
	sh packaging/licences.sh ./cmd/cleatctl >"$work/$name/third-party.txt"
	unset GOOS GOARCH
	.build/tools/sbom "$work/$name"/cleatctl* "$version" "$epoch" >"dist/$name.cdx.json"
	install -m 644 LICENSE "$work/$name/" # whatever its mode in the checkout
	sh packaging/docs.sh "$work/$name"
	find "$work/$name" -exec touch -d "@$epoch" {} +
	if [ "$os" = windows ]; then
		(cd "$work" && find "$name" | LC_ALL=C sort | TZ=UTC zip -q -X "../$name.zip" -@)
	else
		tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$epoch" -cf - "$name" | gzip -9n >"dist/$name.tar.gz"
	fi
done
rm -rf "$work"
(cd dist && LC_ALL=C sha256sum cleatctl_* >SHA256SUMS)
