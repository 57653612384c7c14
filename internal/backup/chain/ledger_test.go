// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/internal/state"
)

func TestReadLedger_EqualsTheStateAndOutlastsACorruptPiece(t *testing.T) {
	s := newSource(t)
	commit := func(ops ...state.Op) { s.apply(state.LedgerCommand(noon, ops)) }
	set := func(key string) state.Op { return state.Op{Bucket: "b", Key: []byte(key), Value: []byte(key)} }
	commit(set("base"), set("deleted"), state.Op{Bucket: "b", Key: []byte("expired"), Value: []byte{}, Expires: noon})
	s.base()
	commit(set("middle"), state.Op{Bucket: "b", Key: []byte("deleted")})
	commit(set("refused"), state.Op{Bucket: "b", Key: []byte("base"), If: state.Absent})
	commit(state.Op{Bucket: "b", Key: []byte("expired"), Value: []byte("again"), If: state.Absent},
		state.Op{Bucket: "b", Key: []byte("base"), If: state.Equals, Old: []byte("base"), Check: true})
	middle := s.piece(1)
	commit(set("last"))
	s.piece(1)
	want := state.LedgerCopy{}
	view, err := s.machine.View()
	must(t, err, view.Ledger(want.Put), view.Close())
	if got, err := s.open().ReadLedger(t.Context(), Options{}); err != nil || !maps.EqualFunc(got.Items, want, bytes.Equal) {
		t.Errorf("%q, %v, want %q", got.Items, err, want)
	}

	must(t, os.WriteFile(filepath.Join(s.dir, s.open().path(middle.Name())), nil, 0o600))
	got, err := s.open().ReadLedger(t.Context(), Options{})
	if _, broken := errors.AsType[*BrokenError](err); !broken || got.Items["b\x00last"] == nil {
		t.Errorf("after a corrupt piece: %q, %v", got.Items, err)
	}
}
