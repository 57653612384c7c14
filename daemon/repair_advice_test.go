// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/repair"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/testprocess"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/pki"
)

// An old token may have expired, or name a root that was rotated since.
func TestRepair_RemovesNoMemberWithAnOldToken(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	m := c.members[2].member()
	id, asked := m.dir.MemberID(), ledger{c.members[0].member()}
	ask := func(token string) (response repair.Response) {
		testprocess.Eventually(t, "a verdict", func() error {
			leader, _ := awaitLeaderOf(c.members)
			request, _ := json.Marshal(repair.Request{Member: id, Nonce: m.incarnations.ID(), Limit: 2, Time: time.Now(), Token: token})
			raw, err := leader.member().repairs.Handle(testContext(t), request)
			response = repair.Response{}
			return errors.Join(err, json.Unmarshal(raw, &response), want(response.Verdict != repair.Wait, true))
		})
		return response
	}
	token, err := pki.ParseToken(ask("").Token)
	must(t, err)
	testprocess.Eventually(t, "the record is aged", func() error {
		op := pki.Op{Bucket: "members/repairs", Key: []byte(hexid.Padded(id))}
		op.Value = fmt.Appendf(nil, `{"member":%d,"token":%q,"time":"2001-01-01T00:00:00Z"}`, id, token.ID())
		return second(asked.Commit(testContext(t), []pki.Op{op}))
	})
	if response := ask(token.ID()); response.Verdict != repair.Invited {
		t.Fatalf("the verdict is %q", response.Verdict)
	}
}

func TestRepair_AsksForRoomWithoutProof(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.HashInterval = time.Hour })
	old := c.stop(2)
	must(t, os.RemoveAll(c.file(2, "raft"))) // nothing says where its history ended
	o := &c.options[2]
	o.Config.ReserveBytes = fakeReserve
	o.faults.diskSpace = func(dir string) (free, total int64, err error) {
		if kept, _ := filepath.Glob(filepath.Join(dir, "kept", "*")); len(kept) > 0 {
			return 0, 1 << 30, nil
		}
		return 1 << 29, 1 << 30, nil
	}
	m := c.start(2)
	name := m.awaitKept(1)[0].Name
	m.awaitStatus(func(s *admin.StatusResponse) error {
		for _, n := range s.Notices {
			if n.Fault && strings.Contains(n.Advice, "cleatctl kept delete "+name) {
				return nil
			}
		}
		return fmt.Errorf("it keeps %v, and the notices are %v", s.Kept, s.Notices)
	})
	must(t, second(m.adminClient().DeleteKept(testContext(t), &admin.DeleteKeptRequest{Name: name})))
	c.awaitRepaired(2, old)
}

func TestRepair_TellsTheOnlyVoterToSalvage(t *testing.T) {
	o := advertisedOptions(t, "one")
	one, two := startMember(t, o), startMember(t, advertisedOptions(t, "two"))
	two.join(one.invite(&admin.InviteRequest{Learner: true}))
	one.mustPut("k", "v")
	two.has("k")
	testprocess.Eventually(t, "the address is noted", func() error {
		noted, _ := one.d.dir.ReadPeers()
		return want(len(noted), 1)
	})
	must(t, one.shutdown())
	write(t, filepath.Join(o.Config.DataDir, "state", kv.CorruptFile), "")
	one = startMember(t, o)
	one.awaitWaiting("it is the only voter")
	one.awaitWaiting("cleatd salvage")
}
