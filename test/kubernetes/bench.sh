#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
#
# Runs Kubernetes' BenchmarkStoreWriteThroughput and BenchmarkStoreList on cleat and then
# on etcd. Each is a separate process on a Unix socket and syncs its writes, unlike the
# embedded etcd of the original. The results are cleat.txt and etcd.txt in
# .build/kubernetes/bench, for benchstat. It needs "make build peers".
#   bench.sh [FLAGS OF THE TEST PROGRAM, such as -test.bench REGEXP -test.count 6]
#
#   CLEATD, ETCD  absolute paths of the programs
#   PACKAGE       etcd3 (default), or cacher for the same through the watch cache
#   SHRINK        divides the 150,000 pods and their nodes; 1 (default) to 50
#   TMPDIR        holds the data (default /var/tmp, because /tmp may be in memory)
set -eu
cd "$(dirname "$0")"
export GOFLAGS="${GOFLAGS:--buildvcs=false -trimpath}"
export ETCD="${ETCD:-$PWD/../../.build/peers/etcd}" TMPDIR="${TMPDIR:-/var/tmp}"
package=pkg/storage/${PACKAGE:-etcd3}
build=$PWD/../../.build/kubernetes/bench

# The package is built in a copy, as in storage.sh.
go mod download k8s.io/apiserver
released=$(go list -m -f '{{.Dir}}' k8s.io/apiserver)
rm -rf "$build"
mkdir -p "$build"
cp -r "$released" "$build/apiserver"
chmod -R u+w "$build/apiserver"
cp testserver/testserver.go "$build/apiserver/pkg/storage/etcd3/testserver/test_server.go"
sed -i -E "s#^(\t+(namespace|node)Count: +[0-9_]+),#\1 / ${SHRINK:-1},#" "$build/apiserver/$package"/*_test.go
sed "s|^\(\tk8s.io/apiserver =>\) .*|\1 $build/apiserver|" go.mod >"$build/bench.mod"
cp go.sum "$build/bench.sum"
nice -n 19 go test -p 1 -modfile "$build/bench.mod" -vet=off -c -o "$build/bench.test" "k8s.io/apiserver/$package"

measure() {
	name=$1 program=$2
	shift 2
	echo "$name"
	CLEATD=$program "$build/bench.test" -test.run '^$' -test.bench '^BenchmarkStore(WriteThroughput|List)$' "$@" | tee "$build/$name.txt"
	grep -qx PASS "$build/$name.txt" # tee hides the exit status
	grep -q ns/op "$build/$name.txt" || { echo "no benchmark matches $*" >&2; exit 1; }
}
measure cleat "${CLEATD:-$PWD/../../bin/cleatd}" "$@"
measure etcd "$PWD/testserver/etcd.sh" "$@"
