#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Runs a command where it can start a kubelet that changes nothing on this machine.
#   isolate.sh COMMAND...
# The command gets namespaces and cgroups of its own, and a network that leads nowhere. The
# root file system and the machine's sysctls are read-only, and its /run and /var/lib are in memory.
# When it exits, the kernel kills what it has started, and this script removes the cgroups.
set -eu

# hierarchies prints the options of each cgroup v1 hierarchy, and this process's place in it.
hierarchies() { awk -F: '$2 != "" { print $2, $3 }' /proc/self/cgroup; }

# mount_point OPTIONS prints where such a hierarchy is usually mounted.
mount_point() { echo "/sys/fs/cgroup/${1#name=}"; }

# cgroups prints the cgroups for the command. In v1 they are below the present ones. In v2 it
# is below the root, because no other cgroup with processes may limit its children.
cgroups() {
	if [ "$version" = 2 ]; then
		echo "/sys/fs/cgroup/cleat-node-$$"
	else
		hierarchies | while read -r options path; do echo "$(mount_point "$options")${path%/}/cleat-node-$$"; done
	fi
}

outside() {
	version=1
	[ ! -e /sys/fs/cgroup/cgroup.controllers ] || version=2
	for controller in cpu cpuset memory pids; do
		[ "$version" = 1 ] || grep -qw "$controller" /sys/fs/cgroup/cgroup.subtree_control || {
			echo "the kubelet needs the controller $controller: echo +$controller >/sys/fs/cgroup/cgroup.subtree_control" >&2
			exit 1
		}
	done
	groups=$(cgroups)
	export version groups
	trap 'for group in $groups; do find "$group" -depth -type d -delete; done' EXIT
	for group in $groups; do
		mkdir "$group"
		if [ "$version" = 1 ] && [ -e "$group/cpuset.cpus" ]; then
			cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
			cat "$group/../cpuset.mems" >"$group/cpuset.mems"
		fi
	done
	# unshare outlives the first process of its PID namespace, which outlives all others.
	unshare --pid --fork --mount-proc --net --uts --ipc sh "$0" --enter "$@" &
	trap 'kill -KILL $(cat /proc/$!/task/$!/children); wait; exit 1' HUP INT TERM
	wait $!
}

enter() {
	for group in $groups; do echo 0 >"$group/cgroup.procs"; done
	exec unshare --cgroup sh "$0" --inside "$@"
}

mount_cgroups() {
	if [ "$version" = 2 ]; then
		mount -t cgroup2 cgroup /sys/fs/cgroup
		mkdir /sys/fs/cgroup/test # the kubelet needs a root without processes
		echo 0 >/sys/fs/cgroup/test/cgroup.procs
		return
	fi
	mount -t tmpfs cgroups /sys/fs/cgroup
	hierarchies | while read -r options _; do
		mkdir "$(mount_point "$options")"
		mount -t cgroup -o "$options" cgroup "$(mount_point "$options")"
	done
}

# The kubelet insists on six sysctls that no namespace covers. It sees files with its values.
mount_sysctls() {
	for directory in /proc/sys/*; do
		[ "$directory" = /proc/sys/net ] || mount --bind -o ro "$directory" "$directory"
	done
	for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
		kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
		file=$(mktemp)
		echo "${pair#*=}" >"$file"
		mount --bind "$file" "/proc/sys/${pair%=*}"
	done
}

inside() {
	[ $$ = 1 ] # the first process of the new namespaces, whose mounts the machine does not see
	for directory in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 node "$directory"; done
	export TMPDIR=/run/tmp HOME=/run/tmp
	mkdir "$TMPDIR"
	mount -o remount,bind,ro /
	umount --lazy /sys
	mount -t sysfs -o ro sysfs /sys
	mount_cgroups
	mount_sysctls
	mount --make-rshared / # with the containers; unshare has cut the ties to the machine
	ip link set lo up
	# As the first process, the shell also reaps the orphans.
	"$@"
}

case $1 in
--enter) shift && enter "$@" ;;
--inside) shift && inside "$@" ;;
*) outside "$@" ;;
esac
