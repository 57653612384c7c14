#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Has a member write a chain into formatFORMAT/, which every later version must replay:
#   write.sh BIN FORMAT
# BIN has cleatd and cleatctl of the release. FORMAT is its data format's number. Never
# write a folder again that was released.
#
# The JSON files beside the chain are the member's responses: keys-*.json at several
# revisions, and the others at the end.
set -euo pipefail
bin=$(cd "$1" && pwd)
here=$(cd "$(dirname "$0")" && pwd)
format=$2
out=$here/format$format
mkdir "$out"
work=$(mktemp -d)
export XDG_CONFIG_HOME=$work/config

"$bin/cleatd" --name one --data-dir "$work/data" --socket "$work/cleat.sock" --bcrypt-cost 4 \
	--advertise 127.0.0.1 --listen-client 127.0.0.1:0 --listen-peer 127.0.0.1:0 --listen-ca 127.0.0.1:0 \
	--continuous-backup-to "$out" --continuous-backup-every 1s \
	--backup-recipients "$(sed -n 's/^# public key: //p' "$here/identity.txt")" 2>"$work/log" &
pid=$!
trap 'kill "$pid"; wait; rm -rf "$work"' EXIT

ctl() { "$bin/cleatctl" --socket "$work/cleat.sock" --command-timeout 5m "$@"; }
revision() { ctl -w json get k | sed 's/.*"revision":\([0-9]*\).*/\1/'; }
await() { until compgen -G "$out/*/$1" >/dev/null; do sleep 0.1; done; }
compressible() { seq -f "line %g of the $1 value, which repeats itself" 100; }

# record waits until the chain has the present keys, and writes them down.
record() {
	await "*-r$(revision)-*"
	ctl -w json get '' --prefix >"$out/keys-$1.json"
}

# limit gives a user's role a rate and its prefix a quota, and grants the user a lease.
limit() {
	ctl access apply - <<-EOF
		roles: {$1: {permissions: [{allow: read, prefix: $1/}], rate: {writes: 10, bytes: 1000}}}
		quotas: {$1/: 1MB}
	EOF
	ctl cert issue "$1" --out "$work/$1"
	"$bin/cleatctl" --endpoints "$(ctl --json status | sed 's/.*"client":"\([^"]*\)".*/\1/')" --command-timeout 5m \
		--cacert "$work/$1/ca.crt" --cert "$work/$1/$1.crt" --key "$work/$1/$1.key" lease grant 1000000
}

# fill makes each kind of content.
fill() {
	lease=$(ctl lease grant 1000000 | cut -d' ' -f2)
	ctl put --lease="$lease" "$1/leased" 'as long as the lease'
	compressible "$1" | ctl put "$1/large"
	seq 300 | ctl put "$1/apart" # format 12 stores its head apart
	ctl put "$1/deleted" soon
	ctl role add "$1"
	ctl role grant-permission "$1" read "$1/" --prefix
	ctl user add "$1:secret"
	ctl user grant-role "$1" "$1"
	[ "$format" -lt 13 ] || limit "$1"
	printf 'value("%s/deleted") = "soon"\n\ndel %s/deleted\nput changed %s\n\n\n' "$1" "$1" "$1" | ctl txn
}

until [ -S "$work/cleat.sock" ]; do sleep 0.1; done
ctl init
fill early
await '*.verified'
record early
fill late
record late
ctl lease revoke "$lease"
[ "$format" -lt 13 ] || ctl lease revoke --owner late --yes
ctl put --lease="$(ctl lease grant 2 | cut -d' ' -f2)" expired soon
until [ -z "$(ctl get expired)" ]; do sleep 0.1; done
ctl compaction "$(revision)"
ctl user add root:secret
ctl user grant-role root root
ctl auth enable
fill last
record last
ctl -w json lease list >"$out/leases.json"
ctl -w json user list >"$out/users.json"
