#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Writes the data directories of 0.1.0 that now open in the waiting role:
#   write-waiting.sh CLEATD CLEATCTL
# CLEATD is that of 0.1.0. The ports 31300 to 31303 of 127.0.0.1 must be free.
#
#   wiped.tar.gz      a member has lost its disk, has founded a cluster, has acknowledged
#                     a write, and has then been dialed by its former peer
#   bootstrap.tar.gz  the first machine of a bootstrap was killed while it waited for the other
set -euo pipefail
cleatd=$1 cleatctl=$2
out=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
declare -A pids
trap 'for name in "${!pids[@]}"; do crash "$name"; done; rm -rf "$work"' EXIT

ctl() { "$cleatctl" --socket "$work/$1/cleat.sock" --command-timeout 5m "${@:2}"; }

# start NAME PEER_PORT [FLAGS]
start() {
	mkdir -p "$work/$1"
	rm -f "$work/$1/cleat.sock"
	"$cleatd" --name "$1" --data-dir "$work/$1/data" --socket "$work/$1/cleat.sock" --advertise 127.0.0.1 \
		--listen-client 127.0.0.1:0 --listen-peer "127.0.0.1:$2" --listen-ca 127.0.0.1:0 "${@:3}" 2>"$work/$1/log" &
	pids[$1]=$!
	until [ -S "$work/$1/cleat.sock" ]; do sleep 0.1; done
}

crash() {
	kill -9 "${pids[$1]}"
	wait "${pids[$1]}" || true
	unset "pids[$1]"
}

# save NAME ARCHIVE
save() { tar -C "$work/$1" --sort=name --owner=0 --group=0 --numeric-owner -cf - data | gzip -9n >"$out/$2.tar.gz"; }

start one 31300
start two 31301
read -ra invitation < <(ctl two invite)
ctl one "${invitation[@]:1}"
crash one
crash two
rm -r "$work/one/data"
start one 31300
ctl one put only here
start two 31301
until grep -q 'this member serves no data' "$work/one/log"; do sleep 0.1; done
crash one
save one wiped

head -c 32 /dev/urandom | base64 >"$work/token"
start first 31302 --join 127.0.0.1:31302,127.0.0.1:31303 --cluster-token-file "$work/token"
until grep -q 127.0.0.1:31303 "$work/first/log"; do sleep 0.1; done
crash first
save first bootstrap
