#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Rebuilds ../assets/codemirror, which is committed, so that building cleat needs no npm.
# To upgrade a library, change its version in package.json first.
set -eu
cd "$(dirname "$0")"
trap 'rm -rf node_modules' EXIT
npm install --ignore-scripts --no-audit --no-fund --omit-lockfile-registry-resolved
out=../assets/codemirror
node_modules/.bin/esbuild exports.js --bundle --minify --format=esm --legal-comments=none --outfile=$out/codemirror.min.js
npm ls --all --omit=dev --parseable --long | sed 1d | LC_ALL=C sort | while IFS=: read -r dir release _; do
	printf -- '--- %s\n\n%s\n\n' "$release" "$(cat "$dir/LICENSE")"
done >$out/LICENSE
