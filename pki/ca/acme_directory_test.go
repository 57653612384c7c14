// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"encoding/json"
	"maps"
	"net/http"
	"testing"
)

func TestACMEDirectory_OffersOnlyWhatIsImplemented(t *testing.T) {
	s := cluster(t, 1, local(t))[0]
	code, text := s.ask(t, nil, "/acme/acme/directory", nil)
	base := "https://" + s.address + "/acme/acme/"
	want := map[string]string{"newNonce": base + "new-nonce", "newAccount": base + "new-account", "newOrder": base + "new-order", "revokeCert": base + "revoke-cert"}
	var got map[string]string
	if err := json.Unmarshal([]byte(text), &got); err != nil || code != http.StatusOK || !maps.Equal(got, want) {
		t.Errorf("got %d %s, want %v", code, text, want)
	}
	if code, text := s.ask(t, nil, "/acme/client/directory", nil); code == http.StatusOK {
		t.Errorf("a provisioner for tokens has a directory: %s", text)
	}
}
