// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"net/netip"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

const ruleFreeAddress = "an update is not refused for an address that no member lists"

// playRelocation changes all addresses of a healthy cluster while one member is down, as in
// docs/operate/addresses.md. Another member may have the absent one's address in between.
func (c *cluster) playRelocation(d dice) {
	absent := pick(d, c.members()...)
	others, vacated, vacatedURL := allBut(c.members(), absent), absent.Address, absent.peerURL()
	c.logf("RELOCATION without %s", absent)
	restart := absent.moveTo(c.newAddress(), absent.kill) // a dial to a machine that is off would outlast the absence
	displaces := !d.oneIn(4)
	if m := pick(d, others...); displaces {
		m.moveTo(vacated, m.kill)()
		c.awaitRecords(others)
	}
	each(others, func(m *machine) func() { return m.moveTo(c.newAddress(), pick(d, m.kill, m.PowerOff)) })()
	c.publishAddresses(others, d)
	c.awaitRecords(others)
	if m := pick(d, others...); displaces {
		m.updateMember(vacatedURL) // by mistake
		m.updateMember(m.peerURL())
	}
	restart()
	c.checkRecovery()
	c.checkMemberList()
	c.setJoin(c.members())
}

func (m *machine) peerURL() string { return "https://" + m.address(peerPort) }

// moveTo stops the machine, and changes its address.
func (m *machine) moveTo(address netip.Addr, end func()) (restart func()) {
	restart = down(m, end)
	m.Address, m.fleet.moved = address, true
	m.cluster.fleet.moves++
	m.logf("the address is now %s", m.Address)
	return restart
}

// awaitRecords requires that the members of a majority soon register their addresses.
func (c *cluster) awaitRecords(majority []*machine) {
	c.requireSoon(ruleListed, func() error {
		for _, m := range majority {
			if err := m.member.compareEntry(m); err != nil {
				return fmt.Errorf("%s %w", m, err)
			}
		}
		return nil
	})
}

// updateMember gives the member a URL that no other one lists.
func (m *machine) updateMember(url string) {
	c := m.cluster
	m.logf("the operator updates it to %s", url)
	c.requireSoon(ruleResponses, func() error {
		return m.callSocket(10*c.plan.timeout, func(ctx context.Context, conn *grpc.ClientConn) error {
			_, err := pb.NewClusterClient(conn).MemberUpdate(ctx, &pb.MemberUpdateRequest{ID: m.member.id, PeerURLs: []string{url}})
			if says(err, rpctypes.ErrPeerURLExist.Error()) {
				c.failf(ruleFreeAddress, "%s to %s: %v", m, url, err)
			}
			return err
		})
	})
}
