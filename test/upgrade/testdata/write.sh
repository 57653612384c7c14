#!/bin/bash
# SPDX-License-Identifier: Apache-2.0
#
# Writes what a released cleat keeps on disk into FORMAT/, which package upgrade
# opens with the present one:
#   write.sh BIN FORMAT
# BIN has cleatd and cleatctl of the release. FORMAT is its data format's number,
# and FORMAT/cleatd.toml has every setting of it. From 13 on, FORMAT/access.yaml has limits.
#
# For each kind of raft log there are LOG.tar.gz, with a data directory, a backup,
# a client's context, an exported cluster key, a token, a good certificate (alice)
# and a revoked one (bob), and LOG.txt: commands and what they answered just before
# the member was killed.
set -euo pipefail
bin=$(cd "$1" && pwd)
out=$(cd "$(dirname "$0")/$2" && pwd)
work=$(mktemp -d)
pid=
trap '[ -z "$pid" ] || kill -9 "$pid"; rm -rf "$work"' EXIT
export XDG_CONFIG_HOME=$work/config

ctl() { "$bin/cleatctl" --socket "$work/cleat.sock" --command-timeout 5m "$@"; }

# record runs a command and writes down the line and the answer.
record() {
	{
		echo "\$ $*"
		ctl "$@"
	} >>"$out/$log.txt"
}

start() {
	"$bin/cleatd" --name one --data-dir "$work/data" --socket "$work/cleat.sock" --raft-log "$log" --bcrypt-cost 4 \
		--advertise 127.0.0.1 --listen-client 127.0.0.1:0 --listen-peer 127.0.0.1:0 --listen-ca 127.0.0.1:0 \
		--auto-compaction-retention 0 "$@" 2>>"$work/log" &
	pid=$!
	until [ -S "$work/cleat.sock" ]; do sleep 0.1; done
	if [[ $("$bin/cleatd" --help) == *--init-if-empty* ]]; then ctl init; fi # older versions create a cluster unasked
	ctl get ready # waits until the member serves
}

# revisions writes, changes and deletes keys, in one case two at once.
revisions() {
	for i in $(seq 8); do ctl put "k$((i % 4))" "$1 value $i"; done
	ctl del k1
	printf 'value("k2") = "%s value 6"\n\nput k2 changed\nput k5 new\n\n\n' "$1" | ctl txn
}

accounts() {
	ctl role add reader
	ctl role grant-permission reader read k --prefix
	ctl role add writer
	ctl role grant-permission writer readwrite k0
	ctl user add root:secret
	ctl user grant-role root root
	ctl user add alice:secret
	ctl user grant-role alice reader
	ctl user add --no-password bob
	ctl user grant-role bob writer
	ctl auth enable
}

certificates() {
	ctl cert issue alice --out "$work/alice" --ttl 8784h
	ctl cert issue bob --out "$work/bob" --ttl 8784h
	ctl cert revoke bob
	ctl invite --ttl 720h --uses 3
	ctl --json token create --client carol --role reader --ttl 720h >"$work/carol.json"
	ctl ca key export "$work/cluster-key.age" --passphrase-file "$out/passphrase.txt"
}

# login writes the bundle of a client.
login() {
	local token ca
	token=$(ctl --json token create --client dora --role reader --cert-ttl 8784h | sed 's/.*"token":"\([^"]*\)".*/\1/')
	ca=$(ctl --json status | sed 's/.*"ca":"\([^"]*\)".*/\1/')
	ctl login "$ca" --token "$token" --context released
}

# outside_ca makes a CA, and a certificate with which it names bob.
outside_ca() {
	local new=(openssl req -x509 -newkey ed25519 -noenc)
	"${new[@]}" -subj '/CN=Outside CA' -keyout "$work/outside.key" -out "$work/outside.crt"
	"${new[@]}" -subj /CN=bob -keyout "$work/user.key" -out "$work/user.crt" -CA "$work/outside.crt" -CAkey "$work/outside.key" \
		-addext basicConstraints=CA:false -addext extendedKeyUsage=clientAuth
}

# outside_put makes a revision whose user has an issuer.
outside_put() {
	"$bin/cleatctl" --endpoints "$(ctl --json status | sed 's/.*"client":"\([^"]*\)".*/\1/')" --cacert "$work/alice/ca.crt" \
		--cert "$work/user.crt" --key "$work/user.key" put k0 "$(compressible)"
}

# owned_leases gives alice one more lease, and revokes that of another user.
owned_leases() {
	ctl --user alice:secret lease grant 1000000
	ctl user add gone:secret
	ctl --user gone:secret lease grant 1000000
	ctl lease revoke --owner gone --yes
	ctl user delete gone
}

# compressible prints a value that format 7 stores compressed.
compressible() { seq -f 'line %g of a value that repeats itself' 40; }

revision() { ctl -w json get k | sed 's/.*"revision":\([0-9]*\).*/\1/'; }

# snapshot has the member write so much log that raft makes a snapshot and cuts
# off the log's head. Zeros take no room in the archive.
snapshot() {
	head -c 1400000 /dev/zero | tr '\0' z >"$work/zeros"
	for _ in $(seq 26); do ctl put zeros <"$work/zeros"; done
	ctl del zeros
	until [[ $(curl -sf --unix-socket "$work/cleat.sock" http://cleat/metrics) =~ cleat_raft_(labels|snapshots)_total\ [1-9] ]]; do sleep 0.1; done
	first=$(revision)
	ctl compaction "$first"
}

echo 'six words that nobody else knows' >"$out/passphrase.txt"
# No token is read where nothing is joined.
"$bin/cleatd" check --config "$out/cleatd.toml" --join= --json >"$out/settings.json"

for log in wal boltdb; do
	rm -rf "$out/$log".* "${work:?}"/*
	if [ "$2" -lt 8 ]; then
		start
	elif [ "$2" -lt 10 ]; then
		outside_ca
		start --trusted-ca-file "$work/outside.crt"
	else # the ledger gets the recipients
		outside_ca
		start --trusted-ca-file "$work/outside.crt" --backup-recipients none
	fi
	revisions early
	head -c 5000 /dev/zero | tr '\0' v | ctl put large
	lease=$(ctl lease grant 1000000 | cut -d' ' -f2)
	ctl lease grant 2000000
	ctl put --lease="$lease" leased 'as long as the lease'
	accounts
	certificates
	login
	[ "$2" -lt 7 ] || compressible | ctl put --lease="$lease" long-in-table
	[ "$2" -lt 12 ] || seq 300 | ctl put --lease="$lease" large-in-table
	if [ "$2" -ge 13 ]; then
		echo 'quotas: {in-table/: 1MB}' | ctl access apply -
		owned_leases
	fi
	snapshot
	if [ "$2" -ge 13 ]; then
		ctl access apply "$out/access.yaml"
		owned_leases
	fi
	[ "$2" -lt 12 ] || seq 301 | ctl put large-in-log
	[ "$2" -lt 7 ] || compressible | ctl put long-in-log
	[ "$2" -lt 8 ] || outside_put
	revisions late
	if [ "$2" -ge 6 ]; then # puts and deletes k5
		curl -sf --unix-socket "$work/cleat.sock" http://cleat/v3/kv/txn \
			-d '{"success":[{"request_txn":{"success":[{"request_put":{"key":"azU="}}]}},{"request_txn":{"success":[{"request_delete_range":{"key":"azU="}}]}}]}'
	fi
	ctl snapshot save "$work/backup.db"
	# The leader records the time of a revision up to a second later; until then it is the present.
	until [ "$(ctl --json history k5)" = "$(ctl --json history k5)" ]; do sleep 0.1; done
	# A raised alarm refuses writes.
	curl -sf --unix-socket "$work/cleat.sock" http://cleat/v3/maintenance/alarm -d '{"action":"ACTIVATE","alarm":"NOSPACE"}'

	for r in $(seq "$first" "$(revision)"); do record -w json get k --prefix --rev "$r"; done
	record -w json get l --prefix
	[ "$2" -lt 12 ] || record -w json get l --prefix --keys-only
	record -w json lease list
	record -w json lease timetolive "$lease" --keys
	for user in root alice bob; do record -w json user get "$user"; done
	for role in reader writer; do record -w json role get "$role"; done
	record -w json auth status
	record -w json alarm list
	record -w json member list
	record -w json endpoint hashkv --rev "$(revision)"
	record --json cert list
	record --json token list
	record --json ca status
	record --json audit
	record --json history k --prefix --values
	kill -9 "$pid"
	wait "$pid" || true
	pid=
	tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -cf - data config backup.db cluster-key.age carol.json alice bob | gzip -9n >"$out/$log.tar.gz"
done
