// SPDX-License-Identifier: Apache-2.0

package process

import (
	"testing"
)

func TestTracingResource_NamedByTheEnvironment(t *testing.T) {
	for environment, want := range map[string]string{"": "cleat", "store": "store"} {
		t.Setenv("OTEL_SERVICE_NAME", environment)
		r, err := describe("", 1)
		if err != nil {
			t.Fatal(err)
		}
		if name, _ := r.Set().Value("service.name"); name.AsString() != want || r.Len() != 3 {
			t.Errorf("OTEL_SERVICE_NAME=%s: %v, want %s", environment, r, want)
		}
	}
}
