// SPDX-License-Identifier: Apache-2.0

// This program holds the namespaces of a pod until it gets SIGTERM, in place of Kubernetes'
// image "pause", which the tests would have to download.
package main

import (
	"context"
	"os/signal"
	"syscall"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	<-ctx.Done()
}
