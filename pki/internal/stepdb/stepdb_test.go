// SPDX-License-Identifier: Apache-2.0

package stepdb

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/smallstep/nosql/database"

	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

func TestStepDatabase_BehavesAsSmallstepExpects(t *testing.T) {
	s := ledgerDatabase{ledgertest.New()}
	table, key := []byte("t"), []byte("k")
	if _, err := s.Get(table, key); !errors.Is(err, database.ErrNotFound) {
		t.Errorf("a missing key: %v, want ErrNotFound", err)
	}
	tx := new(database.Tx)
	tx.Set(table, key, nil)
	if err := s.Update(tx); err != nil {
		t.Error(err)
	}
	if v, err := s.Get(table, key); err != nil || v == nil || len(v) != 0 {
		t.Errorf("an empty value: %v, %v", v, err)
	}
}

func TestStepDatabase_RefusesTransactionsThatCannotBeAtomic(t *testing.T) {
	s := ledgerDatabase{ledgertest.New()}
	read, compare := new(database.Tx), new(database.Tx)
	read.Get([]byte("t"), []byte("k"))
	compare.Cas([]byte("t"), []byte("k"), []byte("2"))
	for _, tx := range []*database.Tx{read, compare} {
		tx.Set([]byte("t"), []byte("other"), []byte("1"))
		if err := s.Update(tx); !errors.Is(err, database.ErrOpNotSupported) {
			t.Errorf("%v: %v, want ErrOpNotSupported", tx.Operations[0].Cmd, err)
		}
	}
	if _, err := s.Get([]byte("t"), []byte("other")); !errors.Is(err, database.ErrNotFound) {
		t.Error("half of a refused transaction was applied")
	}
}

func TestStepDatabase_ReturnsTheErrorsOfTheLedger(t *testing.T) {
	l := ledgertest.New()
	l.Fail(ledgertest.Err)
	s := ledgerDatabase{l}
	tx := new(database.Tx)
	tx.Set([]byte("t"), []byte("k"), nil)
	_, getErr := s.Get([]byte("t"), nil)
	for name, err := range map[string]error{"get": getErr, "update": s.Update(tx)} {
		if !errors.Is(err, ledgertest.Err) {
			t.Errorf("%s: %v, want the ledger's error", name, err)
		}
	}
}

func TestStepDatabase_WorksWithSmallstep(t *testing.T) {
	l := ledgertest.New()
	database := New(l)
	end := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	value := fmt.Appendf(nil, `{"Serial": "7", "ExpiresAt": %q}`, end.Format(time.RFC3339))
	if _, err := l.Commit(t.Context(), []ledger.Op{Set(RevokedBucket, []byte("7"), value)}); err != nil {
		t.Fatal(err)
	}
	if revoked, err := database.IsRevoked("7"); err != nil || !revoked {
		t.Errorf("revoked: %v, %v", revoked, err)
	}
	if revoked, err := database.IsRevoked("8"); err != nil || revoked {
		t.Errorf("not revoked: %v, %v", revoked, err)
	}
	if got := l.Ends[RevokedBucket+"\x007"]; !got.Equal(end.Add(Grace)) {
		t.Errorf("the revocation expires at %v, the certificate at %v", got, end)
	}
}
