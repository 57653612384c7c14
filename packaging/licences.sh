#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Prints the licences that must be distributed with programs: those of the modules
# that they link for GOOS, and of the files that cleatctl embeds.
#   licences.sh PACKAGE...
set -eu
cd "$(dirname "$0")/.."
printf 'cleat contains the modules below, each with its licence.\n\n\n===== Go %s\n\n' "$(go env GOVERSION)"
cat "$(go env GOROOT)/LICENSE"
modules=$(go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}} {{.Dir}}{{end}}{{end}}' "$@")
printf '%s\n' "$modules" | LC_ALL=C sort -u |
	while read -r module release dir; do
		[ -n "$dir" ] || continue
		printf '\n\n===== %s %s\n\n' "$module" "$release"
		LC_ALL=C find "$dir" -maxdepth 1 -type f \( -iname 'licen[sc]e*' -o -iname 'notice*' -o -iname 'copying*' -o -iname 'patents*' \) | LC_ALL=C sort |
			while read -r file; do cat "$file"; done
	done
printf '\n\n===== Kubernetes API schema\n\n'
cat ctl/kube/NOTICE
printf '\n\n===== uPlot\n\n'
cat ctl/ui/assets/uplot/LICENSE
printf '\n\n===== CodeMirror and yaml\n\n'
cat ctl/ui/assets/codemirror/LICENSE
