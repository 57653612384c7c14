// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"crypto/tls"
	"slices"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestStatus_ReportsAnUnrestrictedNetwork(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.AdvertiseClient = "192.0.2.1" // as if a proxy forwarded from there
	m := startMember(t, o)
	m.awaitStatus(func(s *admin.StatusResponse) error { return want(s.UnrestrictedNetwork, true) })
	ctx := testContext(t)
	_, added := m.client.UserAdd(ctx, "root", "secret")
	_, role := m.client.RoleAdd(ctx, "root")
	_, granted := m.client.UserGrantRole(ctx, "root", "root")
	_, enabled := m.client.AuthEnable(ctx)
	must(t, added, role, granted, enabled)
	m.awaitStatus(func(s *admin.StatusResponse) error { return want(s.UnrestrictedNetwork, false) })
}

func TestActivity_CountsAConnectionWithoutRequests(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	files := m.issue()
	files.NextProtos = []string{"http/1.1"}
	conn, err := tls.Dial("tcp", m.d.process.Listeners.Status().Client, files)
	must(t, err)
	defer conn.Close()
	testprocess.Eventually(t, "the connection is reported", func() error {
		own := m.member().frontend.server.OwnActivity(&admin.OwnReportRequest{Report: &admin.ReportRequest{Counters: true}})
		connected := func(c *admin.ClientActivity) bool { return c.Connections == 1 && c.Client.Address == "127.0.0.1" }
		return want(slices.ContainsFunc(own.Clients, connected), true)
	})
}
