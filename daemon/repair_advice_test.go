// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// An old token may have expired, or name a root that was rotated since.
func TestRepair_RemovesNoMemberWithAnOldToken(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	m := c.members[2].member()
	id, asked := m.Dir.MemberID(), c.members[0].member().certificates.ledger
	ask := func(token string) (response repair.Response) {
		testprocess.Eventually(t, "a verdict", func() error {
			leader, _ := awaitLeaderOf(c.members)
			request, _ := json.Marshal(repair.Request{Member: id, Nonce: m.consensus.incarnations.ID(), Limit: 2, Time: time.Now(), Token: token})
			raw, err := leader.member().repairs.get().Handle(testContext(t), request)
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

// refusingLedger fails each commit, as when the leader changes.
type refusingLedger struct {
	pki.Ledger
	asked bool
}

func (l *refusingLedger) Commit(context.Context, []pki.Op) (bool, error) {
	l.asked = true
	return false, errors.New("the leader has changed")
}

// The next request removes the member with the recorded token, which is then its only credential.
func TestRepair_NeverRevokesTheRecordedToken(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	m := c.members[2].member()
	ask := func(s *repair.Service) (response repair.Response, _ error) {
		request, _ := json.Marshal(repair.Request{Member: m.Dir.MemberID(), Nonce: m.consensus.incarnations.ID(), Limit: 2, Time: time.Now()})
		raw, err := s.Handle(testContext(t), request)
		err = errors.Join(err, json.Unmarshal(raw, &response))
		return response, err
	}
	var recorded pki.Token
	testprocess.Eventually(t, "a token", func() error {
		leader, _ := awaitLeaderOf(c.members)
		response, err := ask(leader.member().repairs.get())
		if err == nil {
			recorded, err = pki.ParseToken(response.Token)
		}
		return err
	})
	testprocess.Eventually(t, "a replacement that fails halfway", func() error {
		leader, _ := awaitLeaderOf(c.members)
		config, refusing := leader.member().repairs.get().Config, new(refusingLedger)
		config.Ledger, config.Registerer = refusing, prometheus.NewRegistry()
		_, _ = ask(repair.New(leader.member().view.get(), config))
		return want(refusing.asked, true)
	})
	testprocess.Eventually(t, "the tokens", func() error {
		tokens, err := m.certificates.authority.Tokens(testContext(t))
		for _, token := range tokens {
			if token.ID == recorded.ID() && !token.Revoked.IsZero() {
				t.Error("the recorded token is revoked")
			}
		}
		return err
	})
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
		noted, _ := one.d.process.Dir.ReadPeers()
		return want(len(noted), 1)
	})
	must(t, one.shutdown())
	write(t, filepath.Join(o.Config.DataDir, "state", kv.CorruptFile), "")
	one = startMember(t, o)
	one.awaitWaiting("it is the only voter")
	one.awaitWaiting("cleatd salvage")
}

// The rotation does not wait for a removed member, and voids its token.
func TestRepair_AsksForAnInvitationAfterARootRotation(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	old := c.interrupt()
	authority := c.members[0].member().certificates.authority
	must(t, authority.Rotate(testContext(t), pki.RotateRoot, ""))
	testprocess.Eventually(t, "the end of the rotation", func() error {
		return errors.Join(want(authority.RotationStep(), ""), want(c.members[1].member().certificates.authority.RotationStep(), ""))
	})
	m := c.start(2)
	m.awaitWaiting(repair.JoinAgain)
	c.members[0].awaitFinding(doctor.Fault, "as after a rotation of the root, run cleatctl invite")
	invitation := c.members[0].invite(&admin.InviteRequest{})
	testprocess.Eventually(t, "the join", func() error { // it is refused during an attempt of the repair
		request := &admin.JoinRequest{Address: c.options[0].Config.ListenPeer, Token: invitation.Token, Discard: true}
		return second(m.adminClient().Join(testContext(t), request))
	})
	c.awaitRepaired(2, old)
}
