// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"filippo.io/age"

	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testage"
)

func (s *source) wantNewestFor(c *Chain, k Keys, want int64) {
	s.t.Helper()
	var got int64
	if o := c.NewestFor(k); o != nil {
		got = o.Revision
	}
	if got != want {
		s.t.Errorf("the recipients restore revision %d, want %d", got, want)
	}
}

// wantRefusal expects an error that names a revision, or none for zero.
func (s *source) wantRefusal(err error, latest int64) {
	s.t.Helper()
	_, named, _ := strings.Cut(fmt.Sprint(err), "can be restored is ")
	if !errors.Is(err, agefile.ErrIdentity) || (named == "") != (latest == 0) || latest != 0 && !strings.HasPrefix(named, fmt.Sprint("revision ", latest, " ")) {
		s.t.Errorf("the error is %v, want one about the identity and revision %d", err, latest)
	}
}

func TestKeys_APieceForOtherRecipientsBlocksUntilTheNextBase(t *testing.T) {
	s := newSource(t)
	ours, right := s.encrypt(), s.keys
	s.base()
	s.piece(2)
	other, wrong := s.encrypt(), s.keys
	s.piece(1)
	s.keys = right
	s.piece(2)
	s.wantNewestFor(s.open(), right, 3)
	s.wantNewestFor(s.open(), wrong, 0)
	s.wantReplay(Moment{}, 6, ours, other)
	s.wantReplay(Moment{Revision: 3}, 3, ours)
	s.wantReplay(Moment{Time: timeOf(3)}, 3, ours)
	for _, at := range []Moment{{}, {Revision: 4}, {Time: timeOf(5)}} {
		o := s.options(ours)
		o.Done = new(atomic.Int64)
		_, err := s.open().Replay(t.Context(), at, o, func(*state.Machine) error { return nil })
		s.wantRefusal(err, 3)
		if o.Done.Load() != 0 {
			t.Errorf("the replay to %v has begun", at)
		}
	}
	_, err := s.open().Verify(t.Context(), s.options(ours))
	s.wantRefusal(err, 3)
	_, err = s.replay(Moment{}, other)
	s.wantRefusal(err, 0)

	s.base()
	s.piece(1)
	s.wantNewestFor(s.open(), right, 7)
	s.wantReplay(Moment{Revision: 6}, 6, ours)
	_, err = s.replay(Moment{Revision: 5}, ours)
	s.wantRefusal(err, 3)
}

func TestKeys_ABaseForOtherRecipientsIsPassedOver(t *testing.T) {
	s := newSource(t)
	ours, right := s.encrypt(), s.keys
	s.base()
	s.piece(1)
	s.encrypt()
	s.base()
	s.wantReplay(Moment{}, 2, ours)
	s.keys = right
	s.piece(1)
	s.wantNewestFor(s.open(), right, 3)
	s.wantReplay(Moment{}, 3, ours)
}

func TestKeys_TheNamedRevisionCanBeRestored(t *testing.T) {
	s := newSource(t)
	ours := s.encrypt()
	s.base()
	s.piece(1)
	s.encrypt()
	s.piece(0) // it makes no revision
	s.base()
	_, err := s.replay(Moment{}, ours)
	s.wantRefusal(err, 2)
	s.wantReplay(Moment{Revision: 2}, 2, ours)
}

func TestKeys_ARefusalNamesALaterMomentIfThereIsNoEarlierOne(t *testing.T) {
	s := newSource(t)
	s.encrypt()
	s.base()
	s.piece(1)
	current := s.encrypt()
	s.piece(1)
	s.base()
	s.piece(1)
	_, err := s.replay(Moment{Revision: 2}, current)
	s.wantRefusal(err, 4)
}

func TestKeys_APieceThatNamesNoRecipientsIsTriedInTheReplay(t *testing.T) {
	s := newSource(t)
	ours, right := s.encrypt(), s.keys
	s.base()
	s.piece(1)
	s.encrypt()
	named := s.piece(1)
	unnamed := *named
	unnamed.To.Keys = 0
	must(t, os.Rename(s.file(named), s.file(&unnamed)))
	s.wantNewestFor(s.open(), right, 3)
	_, err := s.replay(Moment{}, ours)
	s.wantRefusal(err, 2)
}

func TestKeys_ACorruptHeaderRefusesNoOtherObject(t *testing.T) {
	s := newSource(t)
	ours := s.encrypt()
	s.base()
	s.piece(1)
	base := s.base()
	other := testage.NewIdentity()
	must(t, func() error {
		f, err := os.Create(s.file(base))
		must(t, err)
		_, err = age.Encrypt(f, other.Recipient())
		return errors.Join(err, f.Close())
	}())
	s.wantReplay(Moment{}, 2, ours)
}

// A base takes long, so the pieces after it are listed first.
func TestRefresh_FindsTheBaseForNewRecipients(t *testing.T) {
	s := newSource(t)
	s.encrypt()
	s.base()
	s.piece(1)
	s.encrypt()
	s.piece(1)
	marker := filepath.Join(s.dir, ID{7, 1}.String(), s.base().marker())
	must(t, os.Remove(marker))
	s.piece(1)
	c := s.open()
	s.wantNewestFor(c, s.keys, 0)
	must(t, os.WriteFile(marker, nil, 0o600), c.Refresh(t.Context()))
	s.wantNewestFor(c, s.keys, 4)
}

// Earlier versions read three numbers, and require that they print the same name.
func TestPosition_KeepsTheGrammarOfNames(t *testing.T) {
	text := Position{Index: 1, Term: 2, Digest: 3, Keys: 1<<32 - 1}.String()
	var index, term, digest uint64
	_, err := fmt.Sscanf(text, "%d-%d-%x", &index, &term, &digest)
	if again := fmt.Sprintf("%020d-%d-%08x", index, term, digest); err != nil || again != text {
		t.Errorf("%s becomes %s, %v", text, again, err)
	}
}
