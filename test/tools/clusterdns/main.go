// SPDX-License-Identifier: Apache-2.0

// This program is the real CoreDNS as the DNS server of a Kubernetes cluster. It is apart
// from ../coredns, so that only the tests of the Helm chart need Kubernetes' client.
package main

import (
	"github.com/coredns/coredns/coremain"
	_ "github.com/coredns/coredns/plugin/kubernetes"
)

func main() { coremain.Run() }
