// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// wantKept lets both tasks that delete kept data make one whole attempt, and expects that it stays.
func (m *testMember) wantKept() {
	m.t.Helper()
	running := m.member()

	ctx, stopRepairs := context.WithCancel(testContext(m.t))
	repairs := running.repairs.get().Config
	repairs.Registerer = prometheus.NewRegistry()
	repairs.LacksSpace = func() bool { // the last question of an attempt that decides nothing
		stopRepairs()
		return false
	}
	must(m.t, repair.New(running.view.get(), repairs).DeleteKept(ctx))

	ctx, stopMembers := context.WithCancel(testContext(m.t))
	members := running.services.members.Config
	members.CopiesAreIntact = func(ctx context.Context) bool {
		defer stopMembers()
		return running.services.members.CopiesAreIntact(ctx)
	}
	must(m.t, membership.New(running.view.get(), members).DeleteReplaced(ctx))

	if len(m.d.process.Dir.KeptNames()) == 0 {
		m.t.Fatal("the kept data is deleted")
	}
}

// restartCorrupt restarts a member that then knows of a corrupt file, and is not repaired. Its next
// start finds no corruption.
func (c *repairCluster) restartCorrupt(i int) {
	c.t.Helper()
	must(c.t, c.members[i].shutdown())
	c.withDir(i, func(d *datadir.Dir) error { return d.NoteRepair(datadir.Repair{Cause: "a flipped bit"}) })
	c.options[i].Config.RepairsPerDay = 0
	c.start(i).awaitKeys()
}

func TestRepair_KeepsTheOldDataWhileACopyIsCorrupt(t *testing.T) {
	for name, corrupt := range map[string]int{"another voter": 1, "the successor": 2} {
		t.Run(name, func(t *testing.T) {
			c := startRepairCluster(t, func(o *Options) { o.Config.HashInterval = time.Hour })
			compare := func() {
				testprocess.Eventually(t, "a comparison", func() error {
					leader, _ := awaitLeaderOf(c.members)
					return want(leader.newComparison().Compare(testContext(t)), true)
				})
			}
			old := c.stop(2)
			c.corrupt(2)
			c.start(2)
			c.awaitRepaired(2, old)
			c.restartCorrupt(corrupt)
			compare()
			c.members[2].wantKept()

			must(t, c.members[corrupt].shutdown())
			c.start(corrupt).awaitKeys()
			compare()
			c.members[2].awaitKept(0)
		})
	}
}

func TestKept_RejoinWaitsWhileAVoterIsCorrupt(t *testing.T) {
	c := &repairCluster{t: t, options: equalOptions(t, "one", "two", "three")}
	c.members = startRejoining(t, c.options)
	for i := range repairKeys {
		must(t, c.members[0].put(fmt.Sprint(i), repairSize))
	}
	c.members[0].remove(c.members[2])
	c.restartCorrupt(1)
	m := c.start(2)
	m.awaitVoter()
	m.wantKept()

	must(t, c.members[1].shutdown())
	m.wantKept() // it may have exited because of the corruption
	c.start(1)
	m.awaitKept(0)
}

// requestRepair asks for the repair of the last member, until the leader gives a verdict.
func requestRepair(members []*testMember, tokenID string, verdict repair.Verdict) (response repair.Response) {
	t, m := members[2].t, members[2].member()
	t.Helper()
	members[0].takeLeadership()
	members[2].awaitKeys()
	members[2].awaitKnown(members[:2]...)
	request, err := json.Marshal(repair.Request{
		Member:   m.Dir.MemberID(),
		Token:    tokenID,
		Nonce:    m.consensus.incarnations.ID(),
		Limit:    2,
		Time:     time.Now(),
		Position: m.consensus.node.LastApplied(),
	})
	must(t, err)
	testprocess.Eventually(t, "the verdict", func() error {
		leader, _ := awaitLeaderOf(members[:2])
		raw, err := leader.member().repairs.get().Handle(testContext(t), request)
		return errors.Join(err, json.Unmarshal(raw, &response), want(response.Verdict, verdict))
	})
	return response
}

// recordProof marks the repair of a member as proven, although the member is not removed. An older
// leader does so with the invitation, and any leader before a removal that raft then refuses.
func (m *testMember) recordProof(member uint64) {
	m.t.Helper()
	records := m.member().certificates.ledger
	op := pki.Op{Bucket: "members/repairs", Key: []byte(hexid.Padded(member))}
	testprocess.Eventually(m.t, "the proof", func() error {
		stored, err := records.Get(testContext(m.t), op.Bucket, op.Key)
		if err != nil {
			return err
		}
		op.Value = append([]byte(`{"proven":true,`), stored[1:]...)
		return second(records.Commit(testContext(m.t), []pki.Op{op}))
	})
}

// The images have the repair's token, but not what the corrupt member has applied since.
func TestRepair_KeepsTheOldDataInAClusterFromImagesAfterTheInvitation(t *testing.T) {
	for name, test := range map[string]struct{ hasEarlyProof, imageIsRepaired bool }{
		"an administrator removes the member": {},
		"the images have an early proof":      {hasEarlyProof: true},
		"the member's image is repaired":      {imageIsRepaired: true},
	} {
		t.Run(name, func(t *testing.T) {
			c := startRepairCluster(t, func(*Options) {})
			old := c.members[2].d.process.Dir.MemberID()
			token, err := pki.ParseToken(requestRepair(c.members, "", repair.Invited).Token)
			must(t, err)
			if test.hasEarlyProof {
				c.members[0].recordProof(old)
			}
			stopAll(c.members)
			images := slices.Clone(c.options)
			for i := range images {
				images[i].Config.DataDir = copyOptions(t, images[i]).Config.DataDir
			}

			members := startTogether(t, c.options)
			members[2].awaitKeys()
			members[2].mustPut("precious", "v")
			requestRepair(members, token.ID(), repair.Done)
			members[2].wantRefusal()
			stopAll(members[:2])
			c.withDir(2, func(d *datadir.Dir) error { return d.NoteRepair(datadir.Repair{Token: token.Text()}) })

			var back []*testMember
			if test.imageIsRepaired {
				back = startTogether(t, images)
				requestRepair(back, token.ID(), repair.Done)
				back[2].wantRefusal()
			} else {
				// A member that cannot run at its removal learns no receipt.
				c.withDir(2, func(d *datadir.Dir) error { return d.NoteRemoval(datadir.Removal{}) })
				back = startTogether(t, images[:2])
				back[0].awaitKeys()
				back[0].removeID(old)
			}
			invitation := back[0].invite(&admin.InviteRequest{})
			request := &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address}
			must(t, second(Join(c.options[2], request, func(string) bool { return true })))
			m := c.start(2)
			m.awaitVoter()
			m.wantKept()
			recoverAt(t, m.awaitKept(1)[0].Path).has("precious")
		})
	}
}
