#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Checks that Go is installed, which is all that a build needs. It installs nothing.
#
# Go before 1.21 does not download the toolchain that go.mod asks for. But any Go
# can download it as the module golang.org/toolchain, which then goes to .build/go.
set -eu
cd "$(dirname "$0")/../.."
want=$(sed -n 's/^go //p' go.mod)
if ! command -v go >/dev/null 2>&1; then
	echo "Go is not installed: install Go $want or newer. On Debian, any version will do: sudo apt-get install golang-go ca-certificates" >&2
	exit 1
fi
if go env GOTOOLCHAIN 2>/dev/null | grep -q .; then exit; fi

case $(uname -m) in aarch64) arch=arm64 ;; *) arch=amd64 ;; esac
echo "downloading Go $want into .build/go with $(go version)"
module=$(cd / && GOFLAGS='' go mod download -json "golang.org/toolchain@v0.0.1-go$want.linux-$arch") || { echo "$module" >&2; exit 1; }
mkdir -p .build
rm -rf .build/go
cp -r "$(echo "$module" | sed -n 's/^.*"Dir": "\(.*\)".*/\1/p')" .build/go
chmod -R u+w .build/go
find .build/go/bin .build/go/pkg/tool -type f -exec chmod +x {} +
