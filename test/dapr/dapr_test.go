// SPDX-License-Identifier: Apache-2.0

// Package dapr runs Dapr's state conformance suite on its etcd state store, with cleat
// in place of etcd. It is a module of its own, so that Dapr's dependencies never enter
// cleat's. Run it with make dapr.
package dapr

import (
	"os"
	"testing"

	"github.com/dapr/components-contrib/state"
	"github.com/dapr/components-contrib/state/etcd"
	conformance "github.com/dapr/components-contrib/tests/conformance/state"
	"github.com/dapr/kit/logger"

	"github.com/cleatd/cleat/test/member"
)

// operations are the optional parts of the suite that Dapr runs against etcd.
var operations = []string{"transaction", "etag", "first-write", "ttl", "actorStateStore", "keyslike"}

func TestStateStore_PassesTheConformanceSuite(t *testing.T) {
	for name, newStore := range map[string]func(logger.Logger) state.Store{"etcd.v1": etcd.NewEtcdStateStoreV1, "etcd.v2": etcd.NewEtcdStateStoreV2} {
		t.Run(name, func(t *testing.T) {
			access := member.Start(t, "dapr")
			config, err := conformance.NewTestConfig(name, operations, map[string]any{"badEtag": "9999999"}) // it must be a revision
			if err != nil {
				t.Fatal(err)
			}
			conformance.ConformanceTests(t, map[string]string{
				"endpoints": access.URL, "keyPrefixPath": "dapr",
				"tlsEnable": "true", "ca": read(t, access.CA), "cert": read(t, access.Cert), "key": read(t, access.Key),
			}, newStore(logger.NewLogger(name)), config)
		})
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
