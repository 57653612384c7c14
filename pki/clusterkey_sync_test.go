// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
)

func TestClusterKeySync_SendsAKeyOnlySealedWithACommonKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newKeyCluster(t, 2)
		f.end(2)
		a := f.members[1].Authority
		old := a.ClusterKeyStatus().Key
		if _, err := a.RotateClusterKey(t.Context(), time.Second); !errors.Is(err, ErrClusterKeyRotation) {
			t.Fatal(err)
		}
		next := a.ClusterKeyStatus().Next
		secret, _ := a.config.keyStore.Ring().ByID(next)
		sealed, err := a.ShareClusterKey(t.Context(), 2, ClusterKeyRequest{Want: next, Have: []string{"ffffffffffffffff", old}})
		if err != nil || bytes.Contains(sealed, clusterSecret(t, clusterkey.Ring{secret}.Encode(nil))) {
			t.Fatalf("the key was not sent, or not encrypted: %v", err)
		}
		for name, r := range map[string]ClusterKeyRequest{
			"nothing to seal with":   {Want: next},
			"sealed with itself":     {Want: next, Have: []string{next}},
			"an unknown key":         {Want: "ffffffffffffffff", Have: []string{old}},
			"no key":                 {Have: []string{old}},
			"a key that is not used": {Want: testClusterKey(t, 1).ID(), Have: []string{old}},
		} {
			if sealed, err := a.ShareClusterKey(t.Context(), 2, r); !errors.Is(err, ErrClusterKey) {
				t.Errorf("%s: received %d bytes, %v", name, len(sealed), err)
			}
		}
		if err := a.Lock(t.Context(), false); err != nil {
			t.Fatal(err)
		}
		if _, err := a.ShareClusterKey(t.Context(), 2, ClusterKeyRequest{Want: next, Have: []string{old}}); !errors.Is(err, ErrLocked) {
			t.Errorf("a locked member sent the key: %v", err)
		}
	})
}
