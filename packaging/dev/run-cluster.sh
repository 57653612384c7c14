#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Starts three members in ./run/cluster, joins them to a cluster with an
# invitation, shows a put on one member and a get on another, and stays in the
# foreground. Existing data directories are used again.
# The ports are 23791 to 23793 for clients, 23801 to 23803 for peers and 23811 to
# 23813 for the CA. PORTS=24 uses 24791 and so on.
#
# CHECK=1 uses new directories, prints the time until the cluster is healthy and
# exits, with code 1 after a minute.
set -eu
cd "$(dirname "$0")/../.."
top=$PWD/run/cluster
ports=${PORTS:-23}
check=${CHECK:-}
if [ "$check" ]; then
	top=$(mktemp -d)
	ports=${PORTS:-22}
fi
mkdir -p "$top/1" "$top/2" "$top/3"
sockets=$top
if [ ${#top} -gt 90 ]; then # the path of a socket has at most 107 bytes
	sockets=$(mktemp -d)
	mkdir "$sockets/1" "$sockets/2" "$sockets/3"
	echo "The path of this checkout is too long for sockets; they are in $sockets instead."
fi

socket() { echo "$sockets/$1/sock"; }

# ctl MEMBER ARGUMENTS: run cleatctl on a member's socket.
ctl() {
	at=$(socket "$1")
	shift
	CLEATCTL_SOCKET=$at bin/cleatctl "$@"
}

# show MEMBER ARGUMENTS: print the command, then run it.
show() {
	echo "$1\$ cleatctl $(shift; echo "$*" | sed 's/\(cleat1\.[^.]*\)\.[^ ]*/\1.…/')"
	ctl "$@"
}

now() { date +%s%3N; }

for i in 1 2 3; do
	if ctl $i status >/dev/null 2>&1; then
		echo "Member $i is already running. In another terminal:"
		echo "  export CLEATCTL_SOCKET=$(socket 1); $PWD/bin/cleatctl member list"
		exit 1
	fi
done

# Each member has its own session, so that Ctrl-C reaches only this script. It
# stops the members one by one, the last one first.
members=
end() {
	trap '' INT TERM
	for member in $members; do
		kill "$member" 2>/dev/null || continue
		wait "$member" 2>/dev/null || true
	done
	[ -z "$check" ] || rm -rf "$top"
}
trap 'end; exit 130' INT
trap 'end; exit 143' TERM
trap end EXIT

fail() {
	echo "$*" >&2
	tail -n 5 "$top"/*/log >&2
	if grep -q 'address already in use' "$top"/*/log; then
		echo "The ports are in use: PORTS=24 make run-cluster uses 24791 and so on." >&2
	fi
	exit 1
}

# eventually WHAT COMMAND: repeat the command for a minute until it succeeds. Fail
# if a member exits.
eventually() {
	what=$1
	shift
	tries=1200
	until "$@" >/dev/null 2>&1; do
		for member in $members; do
			kill -0 "$member" 2>/dev/null || fail "A member exited before this was true: $what."
		done
		tries=$((tries - 1))
		[ $tries -gt 0 ] || fail "Timeout after a minute: $what."
		sleep 0.05
	done
}

# voting: member 1 lists three voters.
voting() { [ "$(ctl 1 member list | grep -c ', started, .*, false$')" = 3 ]; }

began=$(now)
new=
[ -e "$top/1/data" ] || new=1
for i in 1 2 3; do
	setsid bin/cleatd --name member$i --data-dir "$top/$i/data" --socket "$(socket $i)" \
		--listen-client "127.0.0.1:${ports}79$i" --listen-peer "127.0.0.1:${ports}80$i" --listen-ca "127.0.0.1:${ports}81$i" --advertise 127.0.0.1 2>"$top/$i/log" &
	members="$! $members"
done

if [ "$new" ]; then
	for i in 1 2 3; do
		eventually "machine $i is up" test -S "$(socket $i)"
	done
	show 1 init
	echo "1\$ cleatctl invite --uses 2"
	line=$(ctl 1 invite --uses 2)
	for i in 2 3; do
		# shellcheck disable=SC2086 # words of a command
		show $i ${line#cleatctl }
	done
fi
eventually "three members vote" voting
for i in 1 2 3; do
	eventually "member $i is healthy" ctl $i endpoint health
done
took=$(($(now) - began))

show 1 member list
show 2 put foo bar
show 3 get foo
if [ "$new" ]; then
	what="Time from empty directories to three healthy voters"
else
	what="Time to three healthy voters with existing data (rm -r run/cluster to start anew)"
fi
echo
printf '%s: %d.%03d s.\n' "$what" $((took / 1000)) $((took % 1000))
[ -z "$check" ] || exit 0
echo "Data and logs are in run/cluster/1 to 3. In another terminal:"
echo "  export CLEATCTL_SOCKET=$(socket 2); $PWD/bin/cleatctl put foo baz"
echo "  kill -9 $(echo "$members" | awk '{ print $NF }'); $PWD/bin/cleatctl get foo   # member 1 is down, the others keep working"
echo "All three over the network:"
echo "  $PWD/bin/cleatctl cert issue admin --out run/cluster/admin --force"
echo "  $PWD/bin/cleatctl endpoint status --cluster -w table --cacert run/cluster/admin/ca.crt --cert run/cluster/admin/admin.crt --key run/cluster/admin/admin.key"
echo "Ctrl-C stops the members."
wait
