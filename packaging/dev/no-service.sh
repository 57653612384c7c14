#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Stands in for the programs with which Debian's packages enable and start services,
# while setup.sh installs test tools. Links with their names come first in dpkg's PATH,
# so nothing in /etc has to be changed and restored. A service is recorded as disabled,
# which later upgrades of its package respect.
set -eu
PATH=${PATH#*:} # the real programs
name=${0##*/}
case $name in
invoke-rc.d | deb-systemd-invoke | pg_createcluster) exit 0 ;;
esac
for word; do
	shift
	case $name:$word in
	deb-systemd-helper:enable) word=update-state ;;
	update-rc.d:defaults) word=defaults-disabled ;;
	systemctl:enable | systemctl:preset | systemctl:preset-all | systemctl:start) exit 0 ;;
	esac
	set -- "$@" "$word"
done
exec "$name" "$@"
