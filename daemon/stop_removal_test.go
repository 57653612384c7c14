// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"net"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestClose_SucceedsIfTheQuorumIsLostDuringARemoval(t *testing.T) {
	o := anyPortOptions(t, "one")
	o.stopTimeout, o.closeTimeout = defaultStopTimeout, 3*defaultCloseTimeout // together less than a removal's timeout
	one, two, three := startMember(t, o), startMember(t, anyPortOptions(t, "two")), startMember(t, anyPortOptions(t, "three"))
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	id := three.join(one.invite(&admin.InviteRequest{}))
	three.awaitVoter()
	address := three.d.process.Listeners.Status().Peer
	must(t, three.shutdown())
	silent, err := net.Listen("tcp", address) // like a machine that is off
	must(t, err)
	defer silent.Close()

	client := one.client
	go func() {
		for { // an election may fail the request
			if _, err := client.MemberRemove(t.Context(), id); err == nil || backoff.Sleep(t.Context(), time.Second) != nil {
				return
			}
		}
	}()
	testprocess.Eventually(t, "the removal has begun", func() error {
		if len(two.member().view.get().MemberIDs()) != 2 {
			return errors.New("three members")
		}
		return nil
	})
	must(t, two.shutdown())
	testprocess.Eventually(t, "the quorum is lost", func() error {
		if one.member().consensus.node.Status().Leader != 0 {
			return errors.New("there is a leader")
		}
		return nil
	})
	must(t, one.shutdown())
}
