// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// responses is what testdata/write.sh has recorded of a member.
type responses struct {
	Header struct{ Revision int64 }
	Kvs    []keyValue
	Leases []struct{ ID int64 }
	Users  []string
}

type keyValue struct {
	Key, Value     []byte
	Created        int64 `json:"create_revision"`
	Modified       int64 `json:"mod_revision"`
	Version, Lease int64
}

func recorded(t *testing.T, dir, name string) (r responses) {
	text, err := os.ReadFile(filepath.Join(dir, name+".json"))
	must(t, err, json.Unmarshal(text, &r))
	return r
}

func TestReplay_ReadsTheChainsOfReleasedVersions(t *testing.T) {
	text, err := os.ReadFile("testdata/identity.txt")
	must(t, err)
	identities, err := agefile.ParseIdentities(text)
	must(t, err)
	dirs, err := filepath.Glob("testdata/format*")
	if len(dirs) == 0 {
		t.Fatal("there is no test data", err)
	}
	for _, dir := range dirs {
		t.Run(filepath.Base(dir), func(t *testing.T) {
			store := archive.Folder{Path: dir}.Objects()
			ids, err := List(t.Context(), store, 0)
			if len(ids) != 1 {
				t.Fatalf("the chains are %v, %v, want one", ids, err)
			}
			c, err := Open(t.Context(), store, ids[0])
			must(t, err)
			o := Options{Dir: filepath.Join(t.TempDir(), "scratch"), Identities: identities}
			if replayed, err := c.Verify(t.Context(), o); !replayed || err != nil {
				t.Errorf("Verify returns %t, %v", replayed, err)
			}
			for _, name := range []string{"keys-early", "keys-late", "keys-last"} {
				want := recorded(t, dir, name)
				_, err := c.Replay(t.Context(), Moment{Revision: want.Header.Revision}, o, func(m *state.Machine) error { return compareKeys(t, m, want.Kvs) })
				must(t, err)
			}
			last, leases, users := recorded(t, dir, "keys-last"), recorded(t, dir, "leases").Leases, recorded(t, dir, "users").Users
			_, err = c.Replay(t.Context(), Moment{Time: c.End().Time}, o, func(m *state.Machine) error {
				for _, l := range leases {
					if _, found := m.Leases().Lookup(l.ID); !found || m.Leases().Len() != len(leases) {
						t.Errorf("the leases are %v, want %v", m.Leases().All(), leases)
					}
				}
				if rules := m.Rules(); !rules.Enabled || !slices.Equal(rules.Users(), users) {
					t.Errorf("authentication is %t with the users %q, want %q", rules.Enabled, rules.Users(), users)
				}
				if m.Format() >= state.AccessFormat {
					checkLimits(t, m)
				}
				if m.Store().Compacted() <= 1 {
					t.Error("the history is not compacted")
				}
				return compareKeys(t, m, last.Kvs)
			})
			must(t, err)
		})
	}
}

// checkLimits expects what testdata/write.sh has set. It has revoked the lease of "late".
func checkLimits(t *testing.T, m *state.Machine) {
	var want auth.Limits
	for _, name := range []string{"early", "last", "late"} {
		want.Rates = append(want.Rates, auth.Rate{Role: name, Writes: 10, Bytes: 1000})
		want.Quotas = append(want.Quotas, auth.Quota{Prefix: name + "/", Bytes: 1e6})
	}
	if got := m.Rules().Limits; !got.Equal(want) {
		t.Errorf("the limits are %v, want %v", got, want)
	}
	if got := m.Leases().Counts(); got["early"] != 1 || got["late"] != 0 || got["last"] != 1 {
		t.Errorf("the owners of leases are %v", got)
	}
}

func compareKeys(t *testing.T, m *state.Machine, want []keyValue) error {
	found, err := m.Store().Range(kv.Range{Key: []byte{0}, End: []byte{0}}, kv.ReadOptions{})
	var got []keyValue
	for _, r := range found.Records {
		got = append(got, keyValue{r.Key(), r.Value(), r.CreateRevision(), r.ModRevision(), r.Version(), r.Lease()})
	}
	if len(want) == 0 || !reflect.DeepEqual(got, want) {
		t.Errorf("at revision %d the keys are %+v, want %+v", m.Store().Revision(), got, want)
	}
	return err
}
