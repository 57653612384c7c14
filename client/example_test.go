// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"fmt"
	"log"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/client"
)

// The program connects with the bundle of "cleatctl login" and renews its
// certificate while it runs.
func ExampleLoad() {
	bundle, err := client.Load("prod")
	if err != nil {
		log.Fatal(err)
	}
	etcd, err := clientv3.New(clientv3.Config{Endpoints: bundle.Endpoints(), TLS: bundle.TLS()})
	if err != nil {
		log.Fatal(err)
	}
	defer etcd.Close()

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go bundle.Keep(ctx, func(_ *client.Bundle, err error) {
		if err != nil {
			log.Print(err) // Keep tries again
		}
	})

	response, err := etcd.Get(ctx, "foo")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(response.Count)
}
