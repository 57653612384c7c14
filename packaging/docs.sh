#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Copies the README, and every page that it leads to, into a package or an archive.
#   docs.sh DIR
set -eu
to=$(realpath "$1")
cd "$(dirname "$0")/.."
find README.md CHANGELOG.md CONTRIBUTING.md DESIGN.md SECURITY.md docs -name '*.md' -o -name '*.svg' -o -name '*.png' | while read -r page; do
	install -D -m 644 "$page" "$to/$page" # whatever its mode in the checkout
done
