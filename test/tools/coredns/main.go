// SPDX-License-Identifier: Apache-2.0

// This program is the real CoreDNS with few plugins: the others would add the clients of
// Kubernetes and of three clouds to the build.
package main

import (
	"github.com/coredns/coredns/coremain"
	_ "github.com/coredns/coredns/plugin/bind"
	_ "github.com/coredns/coredns/plugin/errors"
	_ "github.com/coredns/coredns/plugin/etcd"
)

func main() { coremain.Run() }
