// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"fmt"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func (m *machine) grant(id int64) clientv3.OpOption {
	m.t.Helper()
	request := &etcdserverpb.LeaseGrantRequest{ID: id, TTL: 600}
	_, err := etcdserverpb.NewLeaseClient(m.client.ActiveConnection()).LeaseGrant(m.t.Context(), request)
	must(m.t, err)
	return clientv3.WithLease(clientv3.LeaseID(id))
}

func TestLeases_LeadToAllTheirKeys(t *testing.T) {
	m := startMember(t, "one")
	lease := m.grant(-3)
	for _, key := range []string{"a", "b", "c", "d", "e\xff"} {
		m.put(key, "", lease)
	}
	b := m.open("")
	b.visit("leases")
	b.click("all 5 keys")
	b.click(`e\xff`)
	b.click("fffffffffffffffd")
	b.sees(".card", "Lease fffffffffffffffd", "5 keys", `abcde\xff`)
	_, err := m.client.Revoke(t.Context(), -3)
	must(t, err)
	b.sees("main", "has expired or was revoked")
}

func TestLocks_TellWaitersOfOneUserApart(t *testing.T) {
	m := startMember(t, "one")
	for id := int64(1); id <= 3; id++ {
		m.put(fmt.Sprint("leader/", id), fmt.Sprint("web", id), m.grant(id))
	}
	b := m.open("")
	b.visit("locks")
	b.sees("li:nth-child(1)", "web2", "lease 0000000000000002", "waiting")
	b.sees("li:nth-child(2)", "web3", "lease 0000000000000003", "waiting")
	b.click("0000000000000003")
	b.sees("td", "leader/3")
}
