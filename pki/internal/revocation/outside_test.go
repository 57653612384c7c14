// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"log/slog"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/test/support/testca"
)

// Releases of Go refuse certificates that earlier ones parsed, such as those with a negative
// serial number. A member must start with their revocations in its state.
func TestDecodeOutside_SkipsACertificateThatNoLongerParses(t *testing.T) {
	der := testca.Root(t, "ca").Client(t, "alice").Raw
	items := []ledger.Item{{Value: ledger.Encode(outsideRecord{DER: der[:100]})}, {Value: ledger.Encode(outsideRecord{DER: der})}}
	if got, err := decodeOutside(items, nil); err != nil || len(got) != 1 || got[0].Name() != "alice" {
		t.Errorf("got %v, %v", got, err)
	}
}

// outsideReplica has only revocations of outside certificates.
type outsideReplica struct {
	ledger.Replica
	revoked *testca.Cert
}

func (r outsideReplica) List(bucket string, _ []byte) ([]ledger.Item, error) {
	if bucket != OutsideBucket {
		return nil, nil
	}
	return []ledger.Item{{Value: ledger.Encode(outsideRecord{DER: r.revoked.Raw, Expires: r.revoked.NotAfter})}}, nil
}

func TestHasOutside_IncludesExpiredPredecessors(t *testing.T) {
	ca, expired := testca.Root(t, "ca"), testca.Valid(-3*time.Hour, -2*time.Hour)
	revoked := ca.Client(t, "alice")
	s, err := OpenSet(t.TempDir(), outsideReplica{revoked: revoked}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for c, want := range map[*testca.Cert]bool{
		revoked: true, ca.Client(t, "alice", expired): true, ca.Client(t, "alice"): false, ca.Client(t, "bob", expired): false,
	} {
		if got := s.HasOutside(c.Certificate); got != want {
			t.Errorf("%s until %s: %v, want %v", c.Subject, c.NotAfter, got, want)
		}
	}
}
