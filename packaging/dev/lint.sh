#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Checks the packages in dist with lintian and rpmlint, and the scripts and the
# AppArmor profile with shellcheck and apparmor_parser. setup.sh gets the missing
# tools.
set -eu
cd "$(dirname "$0")/../.."
PATH=$PATH:/usr/sbin:/sbin
sh packaging/dev/setup.sh lint

# nfpm stores absolute paths in an rpm, and rpmlint 2.4 unpacks it with cpio. Without
# this option, cpio writes the files to the machine's own /usr and /etc.
confined=$(mktemp -d)
trap 'rm -rf "$confined"' EXIT
cat >"$confined/cpio" <<END
#!/bin/sh
exec $(command -v cpio) --no-absolute-filenames "\$@"
END
chmod +x "$confined/cpio"
PATH=$confined:$PATH

failed=0
run() {
	echo "$*" | cut -c 1-100
	"$@" || failed=1
}
for package in dist/*.deb; do
	run lintian --allow-root --fail-on error,warning --tag-display-limit 0 "$package"
done
for package in dist/*.rpm; do
	run rpmlint -c packaging/rpm/rpmlint.toml "$package"
done
run shellcheck -s sh packaging/*.sh packaging/dev/lint.sh packaging/deb/postinst packaging/deb/prerm packaging/deb/postrm
run apparmor_parser -Q -K -T packaging/apparmor/usr.bin.cleatd
exit $failed
