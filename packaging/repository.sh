#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Makes a repository for apt and dnf, which any web server offers, from the
# packages and archives in a directory. docs/internals/releasing.md shows how to publish it.
#   repository.sh check      see whether URL and KEY are usable
#   repository.sh FROM TO    make the repository TO anew
#
#   URL        the address under which users reach the repository
#   KEY        name or fingerprint of the signing key; otherwise gpg's default
#   EARLIER    a published repository, whose releases stay available
#
#   TO/0.1.0/                    a release: packages, archives, SBOMs, SHA256SUMS
#   TO/dists/, TO/repodata/      the indexes for apt and dnf
#   TO/cleat.sources, cleat.repo what users install; index.html says how
#   TO/cleat.asc                 the public key
# A release depends on the commit and the key alone. The indexes also have the
# present time, which SOURCE_DATE_EPOCH overrides.
set -eu
umask 022
cd "$(dirname "$0")/.."

fail() {
	echo "make repository: $*" >&2
	exit 1
}

check_settings() {
	for pair in apt-ftparchive:apt-utils createrepo_c:createrepo-c gpg:gnupg gpgv:gpgv rpmsign:rpm; do
		command -v "${pair%:*}" >/dev/null || fail "${pair%:*} is missing: sudo apt-get install ${pair#*:}"
	done
	case ${URL:-} in
	http://?* | https://?* | file:/?*) URL=${URL%/} ;;
	*) fail "set URL to the address under which users will reach the repository, such as URL=https://packages.example.org" ;;
	esac
	# gpg-agent asks for a passphrase now, before anything is built.
	if GPG_TTY=$(tty); then export GPG_TTY; fi
	if ! signature=$(echo | gpg --batch --status-fd 1 ${KEY:+--local-user "$KEY"} --output /dev/null --detach-sign 2>&1); then
		fail "gpg cannot sign${KEY:+ with KEY=$KEY} ($(echo "$signature" | sed -n 's/^gpg: signing failed: //p')); to make a key: gpg --quick-generate-key releases@example.org rsa4096 sign never"
	fi
	key=$(echo "$signature" | sed -n 's/^\[GNUPG:\] SIG_CREATED .* //p')
	key_created=$(gpg --batch --with-colons --list-keys "$key" | awk -F: -v key="$key" '/^[ps]ub:/ { created = $6 } $1 == "fpr" && $10 == key { print created; exit }')
}

# signing_time prints the time of a signature: the given one, or that of the key
# if it is newer.
signing_time() { [ "$1" -gt "$key_created" ] && echo "$1" || echo "$key_created"; }

# sign runs gpg with the time of the signature.
#   sign SECONDS ARGUMENT...
sign() {
	time=$(signing_time "$1")
	shift
	gpg --batch --quiet --local-user "$key!" --faked-system-time "$time!" "$@" 2>"$work/log" || fail "$(cat "$work/log")"
}

# add_release signs the files of this version and puts them into their folder.
add_release() {
	release=$to/$(sh packaging/version.sh version)
	epoch=$(sh packaging/version.sh epoch)
	mkdir "$release"
	find "$from" -maxdepth 1 \( -name '*.deb' -o -name '*.rpm' -o -name 'cleatctl_*' -o -name 'cleatd_*' \) -exec cp -t "$release" {} +
	rpmsign --define "__gpg $(command -v gpg)" --define "_gpg_name $key!" \
		--define "_gpg_sign_cmd_extra_args --batch --faked-system-time $(signing_time "$epoch")!" --addsign "$release"/*.rpm >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	(cd "$release" && LC_ALL=C sha256sum -- *) >"$work/SHA256SUMS"
	mv "$work/SHA256SUMS" "$release/"
	sign "$epoch" --armor --output "$release/SHA256SUMS.asc" --detach-sign "$release/SHA256SUMS"
	touch -d "@$epoch" "$release"/*
}

# list_offered prints the releases in the signed index of EARLIER.
list_offered() {
	signed=$EARLIER/dists/stable/InRelease
	[ -e "$signed" ] || fail "EARLIER=$EARLIER has no dists/stable/InRelease: copy the whole published repository"
	gpgv --quiet --keyring "$work/key" --output "$work/offered.sums" "$signed" 2>"$work/log" || fail "$signed is not signed with this key: $(tail -n 1 "$work/log")"
	for arch in amd64 arm64; do
		index=$EARLIER/dists/stable/main/binary-$arch/Packages
		grep -q "^ $(sha256sum <"$index" | cut -c -64) .* main/binary-$arch/Packages\$" "$work/offered.sums" || fail "$index has changed since it was signed"
		sed -n 's|^Filename: \([^/]*\)/.*|\1|p' "$index"
	done
}

# keep_releases copies the releases that EARLIER offers. Their signatures are checked,
# because the new indexes vouch for them. A folder that is in no index is a withdrawn
# release, whose files have stayed on the web server.
keep_releases() {
	gpg --batch --export "$key" >"$work/key"
	list_offered >"$work/offered"
	if grep -qxF "$(basename "$release")" "$work/offered" && [ ! -e "$EARLIER/$(basename "$release")" ]; then
		fail "$(basename "$release") was deleted from $EARLIER, but is this checkout's version: check out the release that replaces it"
	fi
	for sums in "$EARLIER"/*/SHA256SUMS; do
		[ -e "$sums" ] || continue # all were withdrawn
		old=$(dirname "$sums")
		new=$to/$(basename "$old")
		if ! grep -qxF "$(basename "$old")" "$work/offered"; then
			[ ! -e "$new" ] || fail "$(basename "$old") was withdrawn: raise VERSION, or delete $old to publish it again"
			echo "make repository: leaving out $(basename "$old"), which the published index does not offer" >&2
			continue
		fi
		gpgv --quiet --keyring "$work/key" "$sums.asc" "$sums" 2>"$work/log" || fail "$sums is not signed with this key: $(tail -n 1 "$work/log")"
		(cd "$old" && sha256sum --quiet --strict -c SHA256SUMS) >&2 || fail "$old has changed since it was signed"
		if [ -e "$new" ]; then
			cmp -s "$sums" "$new/SHA256SUMS" || fail "$(basename "$old") was published with other files: raise VERSION"
			continue
		fi
		mkdir "$new"
		(cd "$old" && cut -c 67- SHA256SUMS | xargs cp -p SHA256SUMS SHA256SUMS.asc -t "$new")
	done
}

ftparchive() {
	apt-ftparchive -o APT::FTPArchive::MD5=no -o APT::FTPArchive::SHA1=no -o APT::FTPArchive::SHA512=no "$@"
}

index_for_apt() {
	for arch in amd64 arm64; do
		mkdir -p "$to/dists/stable/main/binary-$arch"
		(cd "$to" && find . -name "*_$arch.deb" | LC_ALL=C sort | while read -r package; do
			ftparchive packages "${package#./}" || exit 1
		done) >"$to/dists/stable/main/binary-$arch/Packages"
	done
	(
		cd "$to/dists/stable"
		gzip -9nk main/*/Packages
		ftparchive -o APT::FTPArchive::Release::Origin=cleat -o APT::FTPArchive::Release::Label=cleat \
			-o APT::FTPArchive::Release::Suite=stable -o APT::FTPArchive::Release::Codename=stable \
			-o APT::FTPArchive::Release::Architectures="amd64 arm64" -o APT::FTPArchive::Release::Components=main \
			-o APT::FTPArchive::Release::Acquire-By-Hash=yes \
			-o APT::FTPArchive::Release::Date="$(LC_ALL=C date -u -d "@$now" '+%a, %d %b %Y %H:%M:%S +0000')" release . >"$work/Release"
		mv "$work/Release" .
		# With names by hash, an index that changes meanwhile disturbs no download.
		for index in main/*/Packages*; do
			mkdir -p "$(dirname "$index")/by-hash/SHA256"
			cp "$index" "$(dirname "$index")/by-hash/SHA256/$(sha256sum "$index" | cut -c -64)"
		done
	)
	sign "$now" --output "$to/dists/stable/InRelease" --clear-sign "$to/dists/stable/Release"
	sign "$now" --armor --output "$to/dists/stable/Release.gpg" --detach-sign "$to/dists/stable/Release"
}

index_for_dnf() {
	createrepo_c --quiet --no-database --revision "$now" --set-timestamp-to-revision "$to"
	sign "$now" --armor --output "$to/repodata/repomd.xml.asc" --detach-sign "$to/repodata/repomd.xml"
}

write_user_files() {
	gpg --batch --armor --export "$key" >"$to/cleat.asc"
	cat >"$to/cleat.sources" <<-END
		Types: deb
		URIs: $URL
		Suites: stable
		Components: main
		Architectures: amd64 arm64
		Signed-By:
		$(sed 's/^$/./; s/^/ /' "$to/cleat.asc")
	END
	cat >"$to/cleat.repo" <<-END
		[cleat]
		name=cleat
		baseurl=$URL
		gpgkey=$URL/cleat.asc
		gpgcheck=1
		repo_gpgcheck=1
	END
	cat >"$to/index.html" <<-END
		<!DOCTYPE html>
		<html lang="en">
		<meta charset="utf-8">
		<meta name="viewport" content="width=device-width">
		<title>cleat</title>
		<h1>cleat</h1>
		<h2>Debian and Ubuntu</h2>
		<pre>
		sudo curl -fsSLo /etc/apt/sources.list.d/cleat.sources $URL/cleat.sources
		sudo apt update
		sudo apt install cleat
		</pre>
		<h2>Fedora and RHEL</h2>
		<pre>
		sudo curl -fsSLo /etc/yum.repos.d/cleat.repo $URL/cleat.repo
		sudo dnf install cleat
		</pre>
		<h2>Files</h2>
		<p><a href="cleat.asc">cleat.asc</a> is the key that signs them.
		$(cd "$to" && printf '%s\n' [0-9]*/ | LC_ALL=C sort -rV | while read -r release; do
			echo "<h3>${release%/}</h3>"
			echo "<ul>"
			(cd "$release" && printf '%s\n' *) | sed "s|.*|<li><a href=\"$release&\">&</a>|"
			echo "</ul>"
		done)
		</html>
	END
}

case $#:${1:-} in
1:check)
	check_settings
	;;
2:*)
	from=$1 to=$2.new
	now=${SOURCE_DATE_EPOCH:-$(date +%s)}
	work=$(mktemp -d)
	trap 'rm -rf "$work" "$to"' EXIT
	check_settings
	rm -rf "$to"
	mkdir -p "$to"
	to=$(realpath "$to")
	add_release
	[ -z "${EARLIER:-}" ] || keep_releases
	index_for_apt
	index_for_dnf
	write_user_files
	rm -rf "$2" # EARLIER may be the same
	mv "$to" "$2"
	;;
*)
	sed -n '4,21s/^# *//p' "$0"
	exit 2
	;;
esac
