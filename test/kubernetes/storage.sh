#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Runs the tests of the apiserver's storage packages, as Kubernetes released them, with
# cleat in place of the embedded etcd. The Go command replaces no single file of a
# dependency, so the packages are tested in a copy.
#   storage.sh [ARGUMENTS OF go test]
set -eu
cd "$(dirname "$0")"
export GOFLAGS='-buildvcs=false -trimpath'
export CLEATD="$PWD/../../bin/cleatd"
build=$PWD/../../.build/kubernetes
go mod download k8s.io/apiserver
released=$(go list -m -f '{{.Dir}}' k8s.io/apiserver)
rm -rf "$build/apiserver"
mkdir -p "$build"
cp -r "$released" "$build/apiserver"
chmod -R u+w "$build/apiserver"
cp testserver/testserver.go "$build/apiserver/pkg/storage/etcd3/testserver/test_server.go"
sed "s|^\(\tk8s.io/apiserver =>\) .*|\1 $build/apiserver|" go.mod >"$build/storage.mod"
cp go.sum "$build/storage.sum"
storage=k8s.io/apiserver/pkg/storage
# TestHistogramCacheReadWait measures time and uses no store.
go test -modfile "$build/storage.mod" -vet=off -count 1 -timeout 30m -skip TestHistogramCacheReadWait "$@" $storage/etcd3 $storage/cacher
