#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# The steps of make release, which docs/internals/releasing.md describes. None publishes.
#   release.sh tag       refuse a checkout that is not the release named by TAG
#   release.sh notes     print the release's section of the changelog
#   release.sh collect   copy the files of the release from dist to dist/release/files
#   release.sh verify    compare the programs in those files with their names and SBOMs
# TAG defaults to the tag of the release in VERSION.
set -eu
umask 022
cd "$(dirname "$0")/.."
version=$(cat VERSION)
tag=${TAG:-v$version}
chart=packaging/kubernetes/cleat
files=dist/release/files
image=$(sed -n 's/^image: //p' $chart/values.yaml)

fail() {
	echo "make release: $*" >&2
	exit 1
}

check_tag() {
	[ "$tag" = "v$version" ] || fail "the tag is $tag, but VERSION is $version: delete the tag, and tag v$version"
	# apt and dnf would take 1.0.0-rc1 for an upgrade of 1.0.0.
	echo "$version" | grep -qxE '[0-9]+\.[0-9]+\.[0-9]+' || fail "VERSION is $version, not MAJOR.MINOR.PATCH"
	tagged=$(git rev-parse --quiet --verify "refs/tags/$tag^{commit}") ||
		fail "there is no tag $tag: git tag -m $version $tag"
	[ "$tagged" = "$(git rev-parse HEAD)" ] || fail "$tag is another commit: git checkout $tag"
	# Untracked files count, because the build would include them.
	[ -z "$(git status --porcelain)" ] || fail "the checkout differs from $tag: see git status"
	[ -z "${CLEAT_VERSION:-}${CLEAT_COMMIT:-}" ] ||
		fail "a release takes its version from the tag: unset CLEAT_VERSION and CLEAT_COMMIT"
	for field in version appVersion; do
		grep -qxF "$field: $version" $chart/Chart.yaml || fail "$field in $chart/Chart.yaml is not $version"
	done
	[ "${image##*:}" = "$version" ] || fail "the image in $chart/values.yaml is $image, not version $version"
	[ "$(grep -m 1 '^## ' CHANGELOG.md)" = "## $version" ] ||
		fail "the first section of CHANGELOG.md must have the heading \"## $version\""
	print_notes | grep -q . || fail "the section $version of CHANGELOG.md is empty"
}

# print_notes points relative links at the tag, because a release page is outside the tree.
print_notes() {
	home=$(sed -n 's/^home: //p' $chart/Chart.yaml)
	awk -v heading="## $version" '/^## / { inside = $0 == heading; next } inside' CHANGELOG.md |
		sed -e '/./,$!d' -e "s|](\([^):#][^):]*\))|]($home/blob/$tag/\1)|g"
}

# collect names every file, so that a missing one is an error and a stale one stays behind.
collect() {
	rm -rf dist/release
	mkdir -p $files
	for name in \
		"cleat_$version-1_amd64.deb" "cleat-$version-1.x86_64.rpm" "cleatd_${version}_linux_amd64.cdx.json" \
		"cleat_$version-1_arm64.deb" "cleat-$version-1.aarch64.rpm" "cleatd_${version}_linux_arm64.cdx.json" \
		"cleat_${version}_image.tar"; do
		cp "dist/$name" $files/
	done
	for archive in linux_amd64.tar.gz linux_arm64.tar.gz darwin_amd64.tar.gz darwin_arm64.tar.gz windows_amd64.zip; do
		cp "dist/cleatctl_${version}_$archive" "dist/cleatctl_${version}_${archive%%.*}.cdx.json" $files/
	done
	.build/helm lint --strict --quiet $chart
	SOURCE_DATE_EPOCH=$(sh packaging/version.sh epoch) .build/helm package $chart --destination $files >/dev/null
	(cd $files && LC_ALL=C sha256sum -- *) >dist/release/SHA256SUMS
	mv dist/release/SHA256SUMS $files/
	print_notes >dist/release/notes.md
}

# verify_program checks a program that was unpacked from a file of the release.
#   verify_program FILE PATH OS ARCH
verify_program() {
	program=$(basename "$2" .exe)
	built=$(go version -m "$2")
	for setting in "GOOS=$3" "GOARCH=$4"; do
		echo "$built" | grep -qw "$setting" || fail "$program in $1 was not built with $setting"
	done
	sbom=$files/${program}_${version}_$3_$4.cdx.json
	grep -q "\"$(sha256sum <"$2" | cut -c -64)\"" "$sbom" || fail "$sbom does not describe the $program in $1"
	[ "$3/$4" = "$(go env GOHOSTOS)/$(go env GOHOSTARCH)" ] || return 0
	"$2" --version | grep -qF "$program version $version (commit $(sh packaging/version.sh commit)," ||
		fail "$program in $1 is not $tag: $("$2" --version)"
}

# verify_root checks the programs of a package or an image, and deletes its unpacked files.
#   verify_root FILE ARCH
verify_root() {
	verify_program "$1" "$work/root/usr/bin/cleatd" linux "$2"
	verify_program "$1" "$work/root/usr/bin/cleatctl" linux "$2"
	rm -rf "$work/root"
	mkdir "$work/root"
}

verify_packages() {
	for pair in amd64:x86_64 arm64:aarch64; do
		arch=${pair%:*}
		deb=$files/cleat_$version-1_$arch.deb rpm=$files/cleat-$version-1.${pair#*:}.rpm
		dpkg-deb -x "$deb" "$work/root"
		verify_root "$deb" "$arch"
		rpm2archive - <"$rpm" | tar -C "$work/root" -xzf -
		verify_root "$rpm" "$arch"
	done
}

# verify_image relies on manifest.json, which lists the one layer of each architecture in order.
verify_image() {
	archive=$files/cleat_${version}_image.tar
	# shellcheck disable=SC2046 # a list of paths without spaces
	set -- $(tar -xOf "$archive" manifest.json | grep -o '"Layers":\["[^"]*' | cut -d'"' -f4)
	[ $# = 2 ] || fail "$archive has $# images, not one each for amd64 and arm64"
	for arch in amd64 arm64; do
		tar -xOf "$archive" "$1" | tar -C "$work/root" -xzf -
		verify_root "$archive" $arch
		shift
	done
}

verify_archives() {
	for target in linux_amd64 linux_arm64 darwin_amd64 darwin_arm64; do
		name=cleatctl_${version}_$target
		tar -C "$work" -xzf "$files/$name.tar.gz"
		verify_program "$name.tar.gz" "$work/$name/cleatctl" "${target%_*}" "${target#*_}"
	done
	name=cleatctl_${version}_windows_amd64
	python3 -m zipfile -e "$files/$name.zip" "$work"
	verify_program "$name.zip" "$work/$name/cleatctl.exe" windows amd64
}

verify_chart() {
	.build/helm template cleat "$files/cleat-$version.tgz" >"$work/manifests"
	used=$(sed -n 's/^ *image: //p' "$work/manifests" | sort -u)
	[ "$used" = "$image" ] || fail "the chart runs $used, but the release publishes $image"
}

case $#:${1:-} in
1:tag) check_tag ;;
1:notes) print_notes ;;
1:collect) collect ;;
1:verify)
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	mkdir "$work/root"
	verify_packages
	verify_image
	verify_archives
	verify_chart
	echo "$tag is built and checked in dist/release. Nothing was published."
	;;
*)
	sed -n '4,9s/^# *//p' "$0"
	exit 2
	;;
esac
