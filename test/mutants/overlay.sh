#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Applies patches of programs/ to copies of their files, and prints the path of a
# file for go's -overlay flag. ALSO holds further JSON members for its Replace.
#   overlay.sh [MUTANT...]
set -eu
cd "$(dirname "$0")/../.."
root=$PWD
out=$root/.build/mutants/$(IFS=+ && echo "with+$*")
rm -rf "$out"
mkdir -p "$out"
cd "$out"
export GIT_DIR=/dev/null # inside a repository, git would skip the files and succeed

files=${ALSO:-}
for mutant; do
	patch=$root/test/mutants/programs/$mutant.patch
	for file in $(git apply --numstat "$patch" | cut -f3); do
		[ -e "$file" ] || [ ! -e "$root/$file" ] || install -D -m 644 "$root/$file" "$file"
		files="$files${files:+,}\"$root/$file\": \"$out/$file\""
	done
	git apply "$patch"
done
echo "{\"Replace\": {$files}}" >overlay.json
echo "$out/overlay.json"
