#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Publishes what make release has left in dist/release. It needs gh, skopeo and helm, all
# logged in. The image goes where the chart's values expect it, and the chart beside it.
#
# The GitHub release comes last, so that it announces only what exists. Until it is
# published, the script can be repeated after a failure. From then on it refuses to run,
# because it would replace an image that users have pulled.
set -eu
cd "$(dirname "$0")/.."
version=$(cat VERSION)
chart=packaging/kubernetes/cleat
image=$(sed -n 's/^image: //p' $chart/values.yaml)
repository=$(sed -n 's|^home: https://github.com/||p' $chart/Chart.yaml)
files=dist/release/files

fail() {
	echo "publish.sh: $*" >&2
	exit 1
}

[ -s "$files/cleat-$version.tgz" ] || fail "dist/release does not have $version: run make release"
(cd $files && LC_ALL=C sha256sum -- * | grep -v '  SHA256SUMS$' | cmp -s - SHA256SUMS) ||
	fail "the files in $files differ from SHA256SUMS: run make release again"
published=$(gh api --paginate "repos/$repository/releases" --jq '.[] | select(.draft | not) | .tag_name')
if echo "$published" | grep -qxF "v$version"; then
	fail "v$version is already published: raise VERSION for another release"
fi
[ "$(gh api "repos/$repository/commits/v$version" --jq .sha)" = "$(git rev-parse HEAD)" ] ||
	fail "the tag v$version on GitHub is not the commit that was built"

skopeo copy --all --preserve-digests "oci-archive:$files/cleat_${version}_image.tar" "docker://$image"
helm push "$files/cleat-$version.tgz" "oci://${image%/*}/charts"
gh release create "v$version" --repo "$repository" --verify-tag --title "cleat $version" \
	--notes-file dist/release/notes.md $files/*
