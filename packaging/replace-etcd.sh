#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Runs the steps of a migration in which writes fail; see docs/start/migrate-from-etcd.md.
#
# The script runs on one member, and sends itself to a shell on each machine for the steps
# there. It stops etcd on all machines before it moves the first port: a fenced etcd still
# serves reads and confirms renewals, so no client may reach both clusters.
#
# It kills only an etcd that the checks have found to be a member of the source, and only
# while the source is fenced. Before the take-over it saves what it has checked in a record
# beside cleatd's settings. --resume accepts only the machines of that record, and each etcd
# that still runs must confirm the fence.
set -u
set -f # an IPv6 address is no pattern

main_config=${CLEATD_CONFIG:-/etc/cleat/cleatd.toml}
config=$(readlink -f "$main_config")
record=${config%/*}/replace-etcd.record

usage() {
	cat <<'END'
Usage: replace-etcd [OPTIONS] (--unit NAME | --manifest FILE) MACHINE... -- FLAGS

Checks every machine, takes over from etcd behind a fence, stops etcd everywhere, and moves
cleatd to etcd's client port. Run it as root on a member, while cleatctl follow runs.

  MACHINE            a destination for ssh that logs in as root, or localhost for this one;
                     MACHINE=HOST:PORT sets its new listen-client (default: :2379)
  FLAGS              those of the running cleatctl follow
  --unit NAME        etcd is this systemd unit, which is disabled and stopped
  --manifest FILE    etcd is this static pod, whose manifest moves one directory up
  --check            stop after the checks, which only reload cleatd's present settings
  --accept-warnings  go on although the checks print warnings
  --resume           after this script has taken over, only stop etcd and move the ports;
                     leave out a machine only if its etcd cannot run

SSH replaces the command "ssh -o BatchMode=yes -o ConnectTimeout=10 -o ServerAliveInterval=5".
END
}

fail() {
	echo "replace-etcd: $*" >&2
	exit 1
}

misused() {
	echo "replace-etcd: $*; see replace-etcd --help" >&2
	exit 2
}

# The functions up to machine_step run on each machine.

# holders prints the name and the ID of each process that listens on the new client port.
holders() {
	ss -Hltnp "sport = :${address##*:}" | sed 's/.*users:(("\([^"]*\)",pid=\([0-9]*\),.*/\1 \2/' | sort -u
}

# etcd_id prints the ID of the port's only holder, if that is an etcd.
etcd_id() {
	holders | tr '\n' ' ' | sed -n 's/^etcd \([0-9]*\) $/\1/p'
}

has_moved() {
	holders | grep -q '^cleatd '
}

# choose_config sets config to the last drop-in that sets listen-client, if there is one.
choose_config() {
	drop_in=$(set +f && grep -ls '^[[:space:]]*listen-client[[:space:]]*=' "$(dirname "$main_config")"/conf.d/*.toml |
		LC_ALL=C sort | tail -n 1)
	[ -z "$drop_in" ] || config=$(readlink -f "$drop_in")
}

new_settings() {
	sed "s|^[[:space:]]*listen-client[[:space:]]*=.*|listen-client = \"$address\"|" "$config"
}

# is_source reports whether the new client port on this machine is one of the URLs in $sources.
is_source() {
	for url in $(echo "$sources" | tr , ' '); do
		name=${url#*://}
		[ "${name##*:}" = "${address##*:}" ] || continue
		name=$(echo "${name%:*}" | tr -d '[]')
		for ip in "$name" $(getent ahosts "$name" | cut -d ' ' -f 1); do
			! ip route get "$ip" 2>/dev/null | grep -q '^local ' || return 0
		done
	done
	return 1
}

step_identify() {
	is_source || fail "the etcd on port ${address##*:} may be another cluster's, because the source's client URLs are $sources"
}

# step_confirm is given only the URLs that have reported the fence.
step_confirm() {
	[ -z "$(etcd_id)" ] || is_source || fail "this etcd has not confirmed that it is still fenced.
If its alarm was disarmed, it may have writes that cleat lacks: roll back, and migrate again.
If it was not, as when etcd has lost its quorum, stop it yourself, and run this command again."
}

# warn_of_addresses names those of etcd on which cleatd would not listen.
warn_of_addresses() {
	case ${address%:*} in '' | 0.0.0.0 | '[::]') return ;; esac
	ss -Hltn "sport = :${address##*:}" | awk '{ print $4 }' | grep -vxF "$address" |
		sed "s|.*|Warning: etcd listens on &, and cleatd would listen only on $address|"
}

# step_check prints warnings, and a line with the ID of the member and that of its cluster.
step_check() {
	for program in awk ss ip getent systemctl "cleatctl" "cleatd"; do
		command -v "$program" >/dev/null || fail "$program is not installed"
	done
	if [ ! -w "$config" ] || [ ! -w "${config%/*}" ]; then
		fail "cannot change $config: log in as root"
	fi
	[ "$(grep -c '^[[:space:]]*listen-client[[:space:]]*=' "$config")" = 1 ] || fail "$config must set listen-client in one line"
	! systemctl -q is-active cleatd-net.socket || fail "cleatd-net.socket overrides listen-client: disable it"
	why=$(cleatd check --config "$main_config" --listen-client "$address" 2>&1) || fail "cleatd would refuse the new settings: $why"
	why=$(systemctl reload cleatd 2>&1) || fail "cleatd cannot reload its present settings: $why"
	if [ "$kind" = unit ]; then
		systemctl -q is-active "$etcd" || fail "the unit $etcd is not active"
		[ "$(systemctl show -p MainPID --value "$etcd")" = "$(etcd_id)" ] ||
			echo "Warning: the main process of the unit $etcd is not the etcd on port ${address##*:}"
	else
		[ -f "$etcd" ] || fail "there is no manifest $etcd"
		grep -qw "${address##*:}" "$etcd" || echo "Warning: the manifest $etcd does not mention port ${address##*:}"
		if [ -e "$kept" ] || [ ! -w "${kept%/*}" ] || [ ! -w "${etcd%/*}" ]; then
			fail "cannot move $etcd to $kept"
		fi
	fi
	[ -n "$(etcd_id)" ] || fail "port ${address##*:} must be held by one etcd, and is held by: $(holders | grep . || echo nobody)"
	warn_of_addresses
	status=$(own_status) || fail "cleatctl status reports a fault:
$status"
	echo "$status" | grep -q '^follows ' || fail "this member follows no other cluster"
	echo "$status" | sed -n 's/^member .*, ID \([0-9a-f]*\), cluster \([0-9a-f]*\)$/\1 \2/p'
}

# step_stop first keeps etcd from being restarted.
step_stop() {
	if [ "$kind" = unit ]; then
		systemctl -q disable "$etcd" || fail "cannot disable the unit $etcd"
		systemctl stop --no-block "$etcd" || fail "cannot stop the unit $etcd"
	elif [ -e "$etcd" ]; then
		mv "$etcd" "$kept" || fail "cannot move the manifest $etcd"
	fi
	release_port
}

# release_port kills etcd by its process ID. That loses nothing, and saves the seconds for
# which etcd would wait for open watches. The kubelet may restart it once more.
release_port() {
	tries=0
	until [ -z "$(holders)" ] || has_moved; do
		[ $tries -lt 150 ] || fail "port ${address##*:} is still held by: $(holders)"
		id=$(etcd_id)
		[ -z "$id" ] || kill -KILL "$id" 2>/dev/null
		tries=$((tries + 1))
		sleep 0.2
	done
}

# step_move restores the previous settings after a failed reload, so that cleatd can restart.
step_move() {
	release_port
	cp -p "$config" "$config.before" && cp -p "$config" "$config.next" && new_settings >"$config.next" &&
		mv "$config.next" "$config" || exit 1
	if ! systemctl reload cleatd >&2; then
		mv "$config.before" "$config"
		fail "cleatd has not reloaded, and $config is as before; see journalctl -u cleatd"
	fi
	rm "$config.before"
	has_moved || fail "cleatd does not listen on $address: a flag or a variable overrides listen-client"
}

machine_step() {
	step=$1 kind=$2 etcd=$3 address=$4 sources=$5
	kept=$(dirname "$(dirname "$etcd")")/${etcd##*/}.before-cleat
	choose_config
	case $step in
	check) step_check ;;
	identify) step_identify ;;
	confirm) step_confirm ;;
	stop) step_stop ;;
	move) step_move ;;
	esac
}

# own_status asks the member on this machine, whatever the environment selects.
own_status() {
	cleatctl --socket "${CLEATCTL_SOCKET:-/run/cleat/cleat.sock}" status -w simple 2>&1
}

# The remaining functions run where the script was started.

# on runs a step on a machine. Its arguments need no quotes; see check_word.
on() {
	host=${1%%=*} address=:2379
	[ "$host" = "$1" ] || address=${1#*=}
	command="sh -s -- --step $2 $kind '$etcd' '$address' '$sources'"
	if [ "$host" = localhost ]; then
		sh -c "$command" <"$0"
	else
		${SSH:-ssh -o BatchMode=yes -o ConnectTimeout=10 -o ServerAliveInterval=5} "$host" "$command" <"$0"
	fi || fail "the step \"$2\" has failed on $host"
}

check_word() {
	case $1 in
	'' | -* | *[!]A-Za-z0-9_.:@/=,[-]*) misused "\"$1\" is no unit, file, machine or URL" ;;
	esac
}

count() {
	grep -c . || true
}

own_cluster() {
	own_status | sed -n 's/^member .*, cluster \([0-9a-f]*\)$/\1/p'
}

own_members() {
	cleatctl --socket "${CLEATCTL_SOCKET:-/run/cleat/cleat.sock}" member list -w simple
}

# ask prints the status of some endpoints, one line for each that responds. It connects as
# cleatctl follow does with the remaining arguments, and so as one of etcd's clients.
ask() {
	endpoints=$1 skip=
	shift
	for flag; do
		shift
		case $skip$flag in
		--from) skip=1 ;;
		--from=*) ;;
		*) [ -n "$skip" ] || set -- "$@" "$flag" && skip= ;;
		esac
	done
	cleatctl endpoint status -w simple --endpoints "$endpoints" "$@"
}

check_all() {
	found=
	for machine in $machines; do
		found="$found$(on "$machine" check)
" || exit 1
	done
	status=$(own_status) || fail "cleatctl status reports a fault:
$status"
	cluster=$(own_cluster)
	named=$(echo "$machines" | tr ' ' '\n' | count)
	[ "$(echo "$found" | sort -u | grep " $cluster\$" | count)" = "$named" ] ||
		fail "the machines are not $named different members of cluster $cluster"
	members=$(own_members) || exit 1
	[ "$(echo "$members" | count)" = "$named" ] || fail "name the machine of each member:
$members"
	! echo "$members" | grep -q 'true$' || fail "a member is still a learner:
$members"
	report=$(cleatctl follow --take-over --dry-run "$@") || exit 1
	echo "$report"
	sources=$(echo "$report" | sed -n 's/^Client URLs of the source: //p')
	check_word "$sources"
	for machine in $machines; do
		on "$machine" identify
	done
	echo "$report" | grep -qx "Members of the source: $named" ||
		fail "etcd does not have $named members, and one that is left running would serve stale data"
	ask "$(echo "$members" | awk -F ', ' '{ print $5 }' | paste -s -d ,)" "$@" >/dev/null ||
		found="${found}Warning: a client of etcd cannot use every member of cleat: check trusted-ca-file, and that cert-file is valid for advertise"
	printf '%s\n' "$found" "$status" | grep -e '^Warning: ' -e '^  warning '
	! printf '%s\n' "$report" "$found" "$status" | grep -q -e '^Warning: ' -e '^  warning ' || [ -n "$accept" ] ||
		fail "fix the causes of these warnings, or add --accept-warnings"
}

save_record() {
	printf '%s\n' "cluster $cluster" "sources $sources" "$kind $etcd" "machines$machines " >"$record" || exit 1
}

# has_taken_over reports whether the cluster that followed etcd at the checks no longer does.
has_taken_over() {
	status=$(own_status)
	[ -f "$record" ] && grep -qx "cluster $(own_cluster)" "$record" &&
		echo "$status" | grep -q '^revision ' && ! echo "$status" | grep -q '^follows '
}

check_resume() {
	has_taken_over || fail "this script has not made this member's cluster take over, so there is nothing to resume"
	grep -qxF "$kind $etcd" "$record" || fail "the earlier run had no --$kind $etcd"
	for machine in $machines; do
		grep '^machines ' "$record" | grep -qF " $machine " || fail "the earlier run did not check $machine"
	done
	sources=$(ask "$(sed -n 's/^sources //p' "$record")" "$@" | grep CORRUPT | cut -d , -f 1 | paste -s -d ,)
	for machine in $machines; do
		on "$machine" confirm
	done
}

# finish keeps the record while a machine of it has been left out.
finish() {
	left=
	# shellcheck disable=SC2013 # the line is a list of words
	for machine in $(sed -n 's/^machines//p' "$record"); do
		case "$machines " in
		*" $machine "*) ;;
		*) left="$left $machine" ;;
		esac
	done
	if [ -n "$left" ]; then
		echo "cleat has replaced etcd, except on:$left. This run left them out; keep etcd from starting there, and use --resume with all machines."
		return
	fi
	rm -f "$record"
	echo "cleat has replaced etcd on all machines."
}

# report_state tells the operator where a failure or a signal has left the migration.
report_state() {
	[ "$phase" != take-over ] || ! has_taken_over || phase=switch
	case $phase in
	check)
		echo "This run has not fenced or stopped etcd, and has moved no port."
		! has_taken_over || echo "If an earlier run has taken over, run this command again with --resume."
		;;
	take-over)
		echo "etcd still runs on all machines, and no port has moved. The message of cleatctl follow says"
		echo "whether etcd is still fenced. Fix the cause, and run this command again."
		;;
	switch)
		echo "cleat has taken over, and etcd is fenced. Do not disarm its alarm."
		echo "etcd is stopped on:${stopped:- no machine}"
		echo "cleatd has the port on:${moved:- no machine}"
		echo "Writes fail on the other machines. Fix the cause, and run this command again with --resume."
		;;
	esac >&2
}

switch_all() {
	for machine in $machines; do
		on "$machine" stop
		stopped="$stopped $host"
		echo "$host: etcd is stopped"
	done
	for machine in $machines; do
		on "$machine" move
		moved="$moved $host"
		echo "$host: cleatd listens on $address"
	done
}

main() {
	kind='' etcd='' machines='' only_check='' accept='' resume='' stopped='' moved='' sources=''
	while [ $# -gt 0 ] && [ "$1" != -- ]; do
		case $1 in
		--unit | --manifest)
			[ -z "$kind" ] || misused "give only one of --unit and --manifest"
			kind=${1#--} etcd=${2-}
			check_word "$etcd"
			shift
			;;
		--check) only_check=1 ;;
		--accept-warnings) accept=1 ;;
		--resume) resume=1 ;;
		--help | -h) usage && exit ;;
		-*) misused "unknown option $1" ;;
		*) check_word "$1" && machines="$machines $1" ;;
		esac
		shift
	done
	[ -n "$kind" ] || misused "--unit or --manifest is missing"
	[ "$kind" = unit ] || [ -z "${etcd%%/*}" ] || misused "--manifest needs an absolute path"
	[ -n "$machines" ] || misused "no machine is named"
	[ $# -gt 1 ] || misused "the flags of cleatctl follow are missing after --"
	[ -z "$resume" ] || [ -z "$only_check" ] || misused "--check and --resume cannot be combined"
	shift
	phase=
	trap report_state EXIT
	trap 'exit 1' INT TERM HUP
	if [ -n "$resume" ]; then
		check_resume "$@"
	else
		phase=check
		check_all "$@"
		[ -z "$only_check" ] || exit 0
		save_record
	fi
	trap '' HUP PIPE # a lost terminal must not leave the cluster without writes
	phase=take-over
	[ -n "$resume" ] || cleatctl follow --take-over --fence "$@" || exit 1
	phase=switch
	switch_all
	phase=
	finish
}

if [ "${1-}" = --step ]; then
	shift
	machine_step "$@" </dev/null # standard input is this script
	exit
fi
main "$@"
