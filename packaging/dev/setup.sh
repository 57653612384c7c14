#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Gets the tools that tests need. A build and make test need none of them.
# It lists what is missing first. A tool that runs from any directory is unpacked below
# .build. The others are installed, as root on Debian, with their services disabled.
#   setup.sh install   the tools of make ci and make test-all
#   setup.sh podman    podman, which the lab starts the container image with
#   setup.sh lint      the tools of make lint-packages
#   setup.sh life      Prometheus, which evaluates the alerts in make life
#   setup.sh node      containerd, runc and CNI's plugins, with which a kubelet runs the Helm chart
#   setup.sh race      print -race if the race detector can be built
#   setup.sh missing   list the missing packages
# shellcheck disable=SC2046,SC2086 # lists of words
set -eu
cd "$(dirname "$0")/../.."
top=$PWD
unpacked=$top/.build/debian
PATH=$PATH:/usr/sbin:/sbin:$unpacked/bin # sbin is not in every user's PATH

# Each of these is a program and a Debian package of the same name.
portable='age certbot haproxy lego mandoc spin strace zip'

# These need their files at fixed paths, or run as other users, who cannot read .build.
system='cc:gcc git curl etcdctl:etcd-client systemd-socket-activate:systemd ip:iproute2
	nft:nftables nsenter:util-linux pod2usage:perl zsh fish apparmor_parser:apparmor
	node:nodejs npm rpm createrepo_c:createrepo-c apt-ftparchive:apt-utils gpg:gnupg gpgv
	groff:groff-base patroni chromium'

has() { command -v "$1" >/dev/null 2>&1; }

as_root() { [ "$(id -u)" = 0 ] && has apt-get; }

# lacking PROGRAM[:PACKAGE]... prints the packages of the programs that are missing.
lacking() {
	for pair; do has "${pair%:*}" || echo "${pair#*:}"; done
}

lacking_system() {
	has go || echo golang-go ca-certificates
	lacking $system
	[ -e /usr/include/stdio.h ] || echo libc6-dev
	/usr/bin/python3 -c 'import etcd3' >/dev/null 2>&1 || echo python3-etcd3
	# Patroni's TLS needs it where pyOpenSSL is installed, and does not depend on it.
	/usr/bin/python3 -c 'import idna' >/dev/null 2>&1 || echo python3-idna
	ls /usr/lib/postgresql/*/bin/initdb >/dev/null 2>&1 || echo postgresql
}

# list_install PACKAGE... says what install_packages will do.
list_install() {
	if [ $# = 0 ]; then
		return
	elif as_root; then
		echo "Installing test tools on this machine, with their services disabled: $*"
	else
		echo "Test tools that only root on Debian can install are missing: $*"
	fi
}

install_packages() {
	if [ $# = 0 ] || ! as_root; then return; fi
	shims=$top/.build/no-service
	mkdir -p "$shims"
	for name in deb-systemd-helper deb-systemd-invoke update-rc.d invoke-rc.d systemctl pg_createcluster; do
		ln -sf "$top/packaging/dev/no-service.sh" "$shims/$name"
	done
	apt-get update -qq
	DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --no-remove \
		-o Dpkg::Options::=--force-confold -o "DPkg::Path=$shims:/usr/sbin:/usr/bin:/sbin:/bin" "$@" >/dev/null
}

# apt_get runs apt-get, with the package lists in $lists if that is set.
apt_get() { apt-get -qq ${lists:+-o "Dir::State::lists=$lists" -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache=} "$@"; }

# alone PACKAGE and with_dependencies PACKAGE print what to download. A dependency that
# is installed in any version is left out.
alone() { echo "$1"; }
with_dependencies() {
	echo "$1"
	apt_get --simulate --no-install-recommends install "$1" | awk '$1 == "Inst" && $3 !~ /^\[/ { print $2 }'
}

download() { (cd "$debs" && apt_get download $("$1" "$2" | sort -u)) >"$debs/log" 2>&1; }

# unpack alone|with_dependencies PACKAGE unpacks into $unpacked/PACKAGE. If the machine's
# package lists are missing or stale, it downloads its own.
unpack() {
	debs=$unpacked/$2.debs
	rm -rf "$debs" "${unpacked:?}/$2"
	mkdir -p "$debs" "$unpacked/lists/partial"
	if ! download "$@" && ! { lists=$unpacked/lists && { apt_get update >/dev/null 2>&1 || true; } && download "$@"; }; then
		echo "Debian's $2 cannot be downloaded, and its tests cannot run: $(tail -n 1 "$debs/log")" >&2
		return 1
	fi
	for deb in "$debs"/*.deb; do dpkg-deb -x "$deb" "$unpacked/$2" || return 1; done
	rm -rf "$debs"
}

# unpack_tool PACKAGE puts a script into $unpacked/bin that runs the package's program
# with the libraries that came with it.
unpack_tool() {
	unpack with_dependencies "$1" || return 0
	mkdir -p "$unpacked/bin"
	cat >"$unpacked/bin/$1" <<-END
		#!/bin/sh
		root=\${0%/*}/../$1
		export LD_LIBRARY_PATH="\$root/usr/lib/$(uname -m)-linux-gnu:\$root/lib/$(uname -m)-linux-gnu:\$root/usr/lib"
		export PYTHONPATH="\$root/usr/lib/python3/dist-packages"
		exec "\$root/$(cd "$unpacked/$1" && find usr/*bin -name "$1")" "\$@"
	END
	chmod +x "$unpacked/bin/$1"
}

# extract PACKAGE PROGRAM PATH takes one program from the package of a server.
extract() {
	unpack alone "$1" || return 0
	mkdir -p "$(dirname "$3")"
	mv "$unpacked/$1/usr/bin/$2" "$3" 2>/dev/null || true # the test of the program reports it
	rm -rf "${unpacked:?}/$1"
}

lacks_node_modules() { ! cmp -s test/node/package-lock.json .build/node/package-lock.json || [ ! -d .build/node/node_modules ]; }

# The modules of test/node are installed without running their install scripts.
install_node_modules() {
	rm -rf .build/node
	mkdir -p .build/node
	cp test/node/package.json test/node/package-lock.json test/node/.npmrc .build/node/
	if ! (cd .build/node && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error >/dev/null); then
		echo "npm ci failed in .build/node: the test of npm's etcd3 will not run" >&2
		rm -rf .build/node
	fi
}

install_test_tools() {
	mkdir -p .build
	if [ ! -x .build/promtool ] && has promtool; then ln -sf "$(command -v promtool)" .build/promtool; fi
	packages=$(lacking_system) tools='' promtool='' etcd='' modules=''
	if has apt-get; then
		tools=$(lacking $portable)
		[ -x .build/promtool ] || promtool=promtool
		[ -x .build/peers/etcd-debian ] || etcd='etcd-server'
	fi
	if lacks_node_modules && { has npm || as_root; }; then modules="npm's etcd3"; fi
	list_install $packages
	[ -z "$tools$promtool$etcd$modules" ] || echo "Unpacking test tools below .build:" $tools $promtool $etcd $modules

	install_packages $packages # first: certbot needs Python, and the modules need npm
	for tool in $tools; do unpack_tool "$tool"; done
	for package in ${promtool:+prometheus promtool}; do # newer Debians have a package of its own
		[ -x .build/promtool ] || extract "$package" promtool .build/promtool
	done
	[ -z "$etcd" ] || extract etcd-server etcd .build/peers/etcd-debian
	[ -z "$modules" ] || install_node_modules
}

case ${1:-} in
install)
	install_test_tools
	;;
podman)
	if has podman-compose && has iptables; then exit; fi
	set -- podman podman-compose runc netavark aardvark-dns iptables
	list_install "$@"
	install_packages "$@"
	;;
lint)
	set -- $(lacking lintian rpmlint rpm systemd-analyze:systemd apparmor_parser:apparmor shellcheck)
	list_install "$@"
	[ $# = 0 ] || as_root || exit 1
	install_packages "$@"
	;;
life)
	mkdir -p .build
	if [ -x .build/prometheus ]; then
		exit
	elif has prometheus; then
		ln -sf "$(command -v prometheus)" .build/prometheus
	else
		echo "Unpacking test tools below .build: prometheus"
		extract prometheus prometheus .build/prometheus
	fi
	;;
node)
	for package in containerd containernetworking-plugins; do # installed, they would add a service
		[ -d "$unpacked/$package" ] || unpack alone "$package"
	done
	set -- $(lacking runc ip:iproute2 unshare:util-linux)
	list_install "$@"
	install_packages "$@"
	;;
race)
	if has cc && [ -e /usr/include/stdio.h ]; then echo -race; fi
	;;
missing)
	set -- $(lacking_system) $(lacking $portable)
	[ $# = 0 ] || echo "Some tests need Debian packages that are missing: $*"
	if [ "$(id -u)" != 0 ] && { [ $# != 0 ] || [ -s .build/skipped ]; }; then
		echo "To install them with their services disabled, and run all tests:"
		echo "  sudo make test-all"
	fi
	;;
*)
	sed -n '4,13s/^# *//p' "$0"
	exit 2
	;;
esac
