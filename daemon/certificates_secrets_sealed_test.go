// SPDX-License-Identifier: Apache-2.0

package daemon

import "testing"

func TestSecrets_AreNowhereInPlainText(t *testing.T) {
	for place, what := range findExposedSecrets(t) {
		t.Errorf("%q are in %s", what, place)
	}
}
