#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Builds packages, or the container image, from the files that stage.sh has prepared.
#   package.sh deb|rpm|image ARCH...
set -eu
cd "$(dirname "$0")/.."
kind=$1
shift
top=$PWD
VERSION=$(sh packaging/version.sh version)
SOURCE_DATE_EPOCH=$(sh packaging/version.sh epoch)
export VERSION SOURCE_DATE_EPOCH # the date of every file

if [ "$kind" = image ]; then
	rm -f dist/cleat_*_image.tar
	for arch in "$@"; do
		set -- "$@" "$arch=dist/stage/$arch"
		shift
	done
	exec .build/tools/image -o "dist/cleat_${VERSION}_image.tar" -version "$VERSION" \
		-commit "$(sh packaging/version.sh commit)" -epoch "$SOURCE_DATE_EPOCH" "$@"
fi

# nfpm_config prints nfpm.yaml with the manual pages and the docs added after their
# comment.
nfpm_config() {
	(cd "dist/stage/$ARCH" && {
		find usr/share/man usr/share/doc/cleat/*.md usr/share/doc/cleat/docs -type f | LC_ALL=C sort | sed 's|.*|  - { src: &, dst: /&, type: doc, packager: rpm }|'
		find usr/share/doc/cleat/*.md usr/share/doc/cleat/docs -type f | LC_ALL=C sort | sed 's|.*|  - { src: &, dst: /&, packager: deb }|'
	}) >"dist/stage/$ARCH/pages"
	sed "/^  # package.sh lists them here/r dist/stage/$ARCH/pages" packaging/nfpm.yaml
}

rm -f dist/*."$kind"
for ARCH in "$@"; do
	export ARCH
	nfpm_config >"dist/stage/$ARCH/nfpm.yaml"
	(cd "dist/stage/$ARCH" && "$top/.build/tools/nfpm" package -f nfpm.yaml -p "$kind" -t "$top/dist/")
done
