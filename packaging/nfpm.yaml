# SPDX-License-Identifier: Apache-2.0
#
# One description for the deb and the rpm. packaging/stage.sh lays the files out
# below dist/stage/ARCH as they lie on a machine; nfpm runs there, so that each
# src is a path in the package.

name: cleat
arch: ${ARCH}
platform: linux
version: ${VERSION}
version_schema: none
release: "1"
section: database
priority: optional
maintainer: The cleat authors <cleatd@users.noreply.github.com>
homepage: https://github.com/cleatd/cleat
license: Apache-2.0
description: |
  replicated key-value store that speaks etcd's v3 API
  cleat keeps the data that a fleet cannot lose: configuration, service
  registration, locks, leader election. etcd's clients work unchanged.
  .
  Members authenticate one another by certificates of a built-in CA and join
  with one token. On each machine a Unix socket serves local programs without
  certificates. The package sets up systemd units and the user cleat.
umask: 0o022
changelog: scripts/changelog.yml

contents:
  - { src: usr/bin/cleatd, dst: /usr/bin/cleatd, file_info: { mode: 0755 } }
  - { src: usr/bin/cleatctl, dst: /usr/bin/cleatctl, file_info: { mode: 0755 } }

  - { src: etc/cleat/cleatd.toml, dst: /etc/cleat/cleatd.toml, type: config|noreplace, file_info: { mode: 0644 } }
  - { dst: /etc/cleat/conf.d, type: dir, file_info: { mode: 0755 } }
  - { src: etc/logrotate.d/cleat, dst: /etc/logrotate.d/cleat, type: config|noreplace, file_info: { mode: 0644 } }

  - { src: usr/lib/systemd/system/cleatd.service, dst: /usr/lib/systemd/system/cleatd.service }
  - { src: usr/lib/systemd/system/cleatd.socket, dst: /usr/lib/systemd/system/cleatd.socket }
  - { src: usr/lib/systemd/system/cleatd-net.socket, dst: /usr/lib/systemd/system/cleatd-net.socket }
  - { src: usr/lib/systemd/system/cleatctl-render.service, dst: /usr/lib/systemd/system/cleatctl-render.service }
  - { src: usr/lib/systemd/system/cleatctl-follow.service, dst: /usr/lib/systemd/system/cleatctl-follow.service }
  - { src: usr/lib/systemd/system/cleatctl-reboot.service, dst: /usr/lib/systemd/system/cleatctl-reboot.service }
  - { src: usr/lib/systemd/system/cleatctl-reboot.timer, dst: /usr/lib/systemd/system/cleatctl-reboot.timer }
  - { src: usr/lib/systemd/user/cleatctl-renew.service, dst: /usr/lib/systemd/user/cleatctl-renew.service }
  - { src: usr/lib/systemd/user/cleatctl-renew.timer, dst: /usr/lib/systemd/user/cleatctl-renew.timer }
  - { src: usr/lib/systemd/system-preset/50-cleat.preset, dst: /usr/lib/systemd/system-preset/50-cleat.preset }
  - { src: usr/lib/sysusers.d/cleat.conf, dst: /usr/lib/sysusers.d/cleat.conf }
  - { src: usr/lib/tmpfiles.d/cleat.conf, dst: /usr/lib/tmpfiles.d/cleat.conf }

  - { src: usr/share/man/man1/*.gz, dst: /usr/share/man/man1/, packager: deb }
  - { src: usr/share/man/man5/*.gz, dst: /usr/share/man/man5/, packager: deb }
  - { src: usr/share/man/man8/*.gz, dst: /usr/share/man/man8/, packager: deb }
  # An rpm marks each page as documentation, for which nfpm takes no pattern:
  # package.sh lists them here.

  - { src: usr/share/bash-completion/completions/*, dst: /usr/share/bash-completion/completions/ }
  - { src: usr/share/fish/vendor_completions.d/cleatctl.fish, dst: /usr/share/fish/vendor_completions.d/cleatctl.fish }
  - { src: usr/share/zsh/vendor-completions/_cleatctl, dst: /usr/share/zsh/vendor-completions/_cleatctl, packager: deb }
  - { src: usr/share/zsh/site-functions/_cleatctl, dst: /usr/share/zsh/site-functions/_cleatctl, packager: rpm }

  - { src: usr/share/cleat/grafana/cleat.json, dst: /usr/share/cleat/grafana/cleat.json }
  - { src: usr/share/cleat/prometheus/cleat.rules.yml, dst: /usr/share/cleat/prometheus/cleat.rules.yml }
  - { src: usr/share/cleat/replace-etcd, dst: /usr/share/cleat/replace-etcd, file_info: { mode: 0755 } }

  - { src: usr/share/doc/cleat/copyright, dst: /usr/share/doc/cleat/copyright, packager: deb }
  - { src: usr/share/doc/cleat/changelog.gz, dst: /usr/share/doc/cleat/changelog.gz, packager: deb }
  - { src: usr/share/doc/cleat/third-party.txt.gz, dst: /usr/share/doc/cleat/third-party.txt.gz, packager: deb }
  - { src: usr/share/lintian/overrides/cleat, dst: /usr/share/lintian/overrides/cleat, packager: deb }
  - { src: etc/apparmor.d/usr.bin.cleatd, dst: /etc/apparmor.d/usr.bin.cleatd, type: config, packager: deb }

  - { src: usr/share/doc/cleat/changelog.gz, dst: /usr/share/doc/cleat/changelog.gz, type: doc, packager: rpm }
  - { src: usr/share/licenses/cleat/LICENSE, dst: /usr/share/licenses/cleat/LICENSE, type: license, packager: rpm }
  - { src: usr/share/doc/cleat/third-party.txt.gz, dst: /usr/share/licenses/cleat/third-party.txt.gz, type: license, packager: rpm }

# Before 251, systemd does not search /etc/credstore and skips a missing credential, so
# each machine would ignore its join token. 252 is the oldest tested.
overrides:
  deb:
    depends: ["systemd (>= 252)", "debconf (>= 0.5) | debconf-2.0"]
    recommends: [ca-certificates]
    suggests: [etcd-client, logrotate]
    scripts:
      postinstall: scripts/deb/postinst
      preremove: scripts/deb/prerm
      postremove: scripts/deb/postrm
  rpm:
    depends: ["systemd >= 252", /bin/sh]
    suggests: [logrotate]
    scripts:
      preinstall: scripts/rpm/pre
      postinstall: scripts/rpm/post
      preremove: scripts/rpm/preun
      postremove: scripts/rpm/postun

deb:
  compression: gzip
  scripts:
    templates: scripts/deb/templates
rpm:
  summary: Replicated key-value store that speaks etcd's v3 API
  group: System Environment/Daemons
  compression: zstd
  buildhost: localhost
