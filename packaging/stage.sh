#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Prepares the files of the packages in dist/stage/ARCH, with their installed
# paths. They do not depend on the time and place of the build, so that packages
# are reproducible.
#   stage.sh ARCH...
# The programs for this machine's architecture are taken from bin/. The bill of
# materials of each cleatd goes to dist; dist.sh writes cleatctl's.
set -eu
umask 022
cd "$(dirname "$0")/.."
top=$PWD/dist/stage
own=$(go env GOHOSTARCH)
version=$(sh packaging/version.sh version)
commit=$(sh packaging/version.sh commit)
epoch=$(sh packaging/version.sh epoch)
ldflags=$(sh packaging/version.sh ldflags)

rm -rf "$top" dist/cleatd_*
mkdir -p "$top/shared"
go run ./tools/manual -o "$top/shared" -version "$version" -commit "$commit" -epoch "$epoch"

sh packaging/licences.sh ./cmd/... >"$top/shared/licences"
gzip -9n "$top/shared/licences"

# The changelog of the packages has one entry, which refers to CHANGELOG.md.
cat >"$top/shared/changelog.yml" <<END
- semver: $version-1
  date: $(date -u -d "@$epoch" +%Y-%m-%dT%H:%M:%SZ)
  packager: The cleat authors <cleatd@users.noreply.github.com>
  deb: { urgency: medium, distributions: [unstable] }
  changes:
    - note: What changed is in changelog.gz beside this file.
END
gzip -9n <CHANGELOG.md >"$top/shared/changelog.gz"

for arch in "$@"; do
	root=$top/$arch
	mkdir -p "$root/usr/bin" "$root/scripts"
	if [ "$arch" = "$own" ]; then
		install bin/cleatd bin/cleatctl "$root/usr/bin/"
	else
		GOARCH=$arch go build -ldflags "$ldflags" -o "$root/usr/bin/" ./cmd/...
	fi
	.build/tools/sbom "$root/usr/bin/cleatd" "$version" "$epoch" >"dist/cleatd_${version}_linux_$arch.cdx.json"
	cp -r "$top/shared/etc" "$top/shared/usr" "$root/"
	place() { # FILE PATH, with mode 644
		install -D -m 644 "$1" "$root/$2"
	}
	for unit in cleatd.service cleatd.socket cleatd-net.socket cleatctl-render.service cleatctl-follow.service \
		cleatctl-reboot.service cleatctl-reboot.timer; do
		place packaging/systemd/$unit usr/lib/systemd/system/$unit
	done
	for unit in cleatctl-renew.service cleatctl-renew.timer; do
		place packaging/systemd/$unit usr/lib/systemd/user/$unit
	done
	place packaging/logrotate.conf etc/logrotate.d/cleat
	place packaging/systemd/cleat.preset usr/lib/systemd/system-preset/50-cleat.preset
	place packaging/systemd/cleat.sysusers usr/lib/sysusers.d/cleat.conf
	place packaging/systemd/cleat.tmpfiles usr/lib/tmpfiles.d/cleat.conf
	place packaging/grafana/cleat.json usr/share/cleat/grafana/cleat.json
	place packaging/prometheus/cleat.rules.yml usr/share/cleat/prometheus/cleat.rules.yml
	install packaging/replace-etcd.sh "$root/usr/share/cleat/replace-etcd"
	mkdir -p "$root/usr/share/doc/cleat"
	sh packaging/docs.sh "$root/usr/share/doc/cleat"
	# Packages have the changelog under the name that Debian prescribes.
	rm "$root/usr/share/doc/cleat/CHANGELOG.md"
	find "$root/usr/share/doc/cleat" -name '*.md' -exec sed -i 's|\(](\(\.\./\)*\)CHANGELOG\.md|\1changelog.gz|g' {} +
	place packaging/copyright usr/share/doc/cleat/copyright
	place "$top/shared/licences.gz" usr/share/doc/cleat/third-party.txt.gz
	place "$top/shared/changelog.gz" usr/share/doc/cleat/changelog.gz
	place "$top/shared/changelog.yml" scripts/changelog.yml
	place LICENSE usr/share/licenses/cleat/LICENSE
	place packaging/apparmor/usr.bin.cleatd etc/apparmor.d/usr.bin.cleatd
	place packaging/deb/lintian-overrides usr/share/lintian/overrides/cleat
	mkdir "$root/scripts/deb" "$root/scripts/rpm"
	install packaging/deb/postinst packaging/deb/prerm packaging/deb/postrm "$root/scripts/deb/"
	place packaging/deb/templates scripts/deb/templates
	install packaging/rpm/pre packaging/rpm/post packaging/rpm/preun packaging/rpm/postun "$root/scripts/rpm/"
done
rm -rf "$top/shared"
