#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Takes the flags that testserver.go gives cleatd, and runs $ETCD in its place. It raises
# the quota, since cleat has no other than the disk.
set -eu
more=
while [ $# -gt 1 ]; do
	case $1 in
	--data-dir) data=$2 ;;
	--socket) socket=$2 ;;
	--max-request-bytes) more="$more $1=$2" ;;
	--watch-progress-interval) more="$more --watch-progress-notify-interval=$2" ;;
	esac
	shift 2
done
# shellcheck disable=SC2086 # more is a list of flags
exec "$ETCD" --data-dir "$data" --log-level error --quota-backend-bytes 8589934592 $more \
	--listen-client-urls "unix://$socket" --advertise-client-urls "unix://$socket" \
	--listen-peer-urls "unix://$socket.peer" --initial-advertise-peer-urls "unix://$socket.peer" \
	--initial-cluster "default=unix://$socket.peer"
