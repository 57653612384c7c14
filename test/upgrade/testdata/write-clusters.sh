#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Writes the data directories of two clusters of three members with data format 1:
#   write-clusters.sh OLD_BIN RELEASE_BIN
# OLD_BIN has cleatd and cleatctl of format 1, and RELEASE_BIN those of 0.1.0. The ports
# 21300 to 21302 of 127.0.0.1 must be free.
#
#   cluster.tar.gz  all members have run only the old version
#   pinned.tar.gz   one and two were upgraded to 0.1.0, and three has kept the format down
set -euo pipefail
old=$1 release=$2
out=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
declare -A pids ports=([one]=21300 [two]=21301 [three]=21302)
trap 'for name in "${!pids[@]}"; do crash "$name"; done; rm -rf "$work"' EXIT

ctl() { "$old/cleatctl" --socket "$work/$1/cleat.sock" --command-timeout 5m "${@:2}"; }

# start BIN NAME
start() {
	mkdir -p "$work/$2"
	rm -f "$work/$2/cleat.sock"
	"$1/cleatd" --name "$2" --data-dir "$work/$2/data" --socket "$work/$2/cleat.sock" --advertise 127.0.0.1 \
		--listen-client 127.0.0.1:0 --listen-peer "127.0.0.1:${ports[$2]}" --listen-ca 127.0.0.1:0 2>>"$work/$2/log" &
	pids[$2]=$!
	until [ -S "$work/$2/cleat.sock" ]; do sleep 0.1; done
}

crash() {
	kill -9 "${pids[$1]}"
	wait "${pids[$1]}" || true
	unset "pids[$1]"
}

# write_at_each PREFIX puts the key PREFIX/NAME at each member.
write_at_each() {
	for name in one two three; do
		until ctl "$name" put "$1/$name" "written at $name"; do sleep 1; done
	done
}

# save ARCHIVE kills the members, and packs their directories.
save() {
	for name in one two three; do crash "$name"; done
	rm -f "$work"/*/{cleat.sock,log}
	tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -cf - one two three | gzip -9n >"$out/$1.tar.gz"
}

for name in one two three; do start "$old" "$name"; done
for name in two three; do
	read -ra invitation < <(ctl one invite)
	ctl "$name" "${invitation[@]:1}"
done
while ctl one member list | grep -q 'true$'; do sleep 0.1; done # until the learners are voters
write_at_each old
lease=$(ctl one lease grant 1000000 | cut -d' ' -f2)
ctl one put --lease="$lease" old/leased 'as long as the lease'
save cluster

start "$release" one
start "$release" two
start "$old" three
write_at_each pinned
until [[ $("$release/cleatctl" --socket "$work/one/cleat.sock" status) == *"removing three"*"raises"* ]]; do sleep 1; done
save pinned
