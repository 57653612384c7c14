// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// startEtcdWithPassword runs an etcd with TLS whose user root has the password pw.
func startEtcdWithPassword(t *testing.T, p outsidePKI, flags ...string) (url string) {
	address := testprocess.FreeAddress(t)
	url = "https://" + address
	testprocess.Start(t, exec.Command(program(t, etcd), append([]string{
		"--data-dir=" + t.TempDir(), "--log-level=panic", "--bcrypt-cost=4",
		"--listen-peer-urls=http://" + testprocess.FreeAddress(t),
		"--listen-client-urls=" + url, "--advertise-client-urls=" + url, "--cert-file=" + p.server, "--key-file=" + p.server,
	}, flags...)...))
	source := connectTLS(t, p.tls(p.Client(t, "setup")), member{client: address})
	mustDo(t, source, clientv3.OpPut("k", "v"))
	_, err := source.UserAdd(t.Context(), "root", "pw")
	must(t, err)
	_, err = source.UserGrantRole(t.Context(), "root", "root")
	must(t, err)
	_, err = source.AuthEnable(t.Context())
	must(t, err)
	return url
}

func TestFollow_WarnsIfACertificateWouldGetOtherRights(t *testing.T) {
	t.Parallel()
	p := newOutsidePKI(t)
	trust := "--trusted-ca-file=" + p.bundle
	open, tickets, logins := startEtcdWithPassword(t, p), startEtcdWithPassword(t, p, trust), startEtcdWithPassword(t, p, trust, "--client-cert-auth")
	const aboutRoot = "logs in as root with a certificate"
	for _, c := range []struct {
		name, source, users, client string
		warning, note               string
	}{
		{name: "the source asks for none", source: open, users: "*", client: "app", warning: "admits clients without a certificate"},
		{name: "it would replace the password", source: tickets, users: "*", client: "app", warning: `would gain rights.*"app": set trusted-ca-users = \["{}"\]`},
		{name: "root needs a password", source: tickets, users: "*", client: "root", warning: `this member refuses.*\["{}"\]`},
		{name: "it has no name", source: tickets, users: "*", client: "", warning: "does not show"},
		{name: "both take it as a login", source: logins, users: "*", client: "app", note: aboutRoot},
		{name: "root is listed", source: logins, users: "*,root", client: "app"},
		{name: "root is not listed", source: logins, users: "*", client: "root", warning: `this member refuses.*\["\*", "root"\]`},
		{name: "it names another user", source: logins, users: "app-{*}", client: "app-1", warning: `other rights.*"app-1".*"1"`},
		{name: "both leave it to the password", source: tickets, users: "{}", client: "app"},
		{name: "it would need a password", source: logins, users: "{}", client: "app", warning: "would lose rights"},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := startCleatd(t, p.settings("--trusted-ca-users="+c.users)...)
			follower := m.startFollow(t, c.source, append(p.flags(t, p.Client(t, c.client)), "--user=root:pw")...)
			follower.Await(t, `(?s)Users with a password: 1, such as \["root"\].*Following`, 1)
			out := follower.String()
			if c.warning != "" {
				follower.Await(t, "Warning: .*"+c.warning, 1)
			} else if strings.Contains(out, "Warning") || strings.Contains(out, aboutRoot) != (c.note != "") {
				t.Errorf("follow printed\n%s", out)
			}
		})
	}
}

func TestFollow_ReportsPlaintextAndTheShortestTTLBeforeTheFence(t *testing.T) {
	t.Parallel()
	address, _ := startEtcdIn(t, t.TempDir())
	source, second := faultyClient(t, nil, address), startCleatd(t)
	for _, ttl := range []int64{900, 600, 1200} {
		_, err := source.Grant(t.Context(), ttl)
		must(t, err)
	}
	second.followOnce(t, "http://"+address)
	for _, flag := range []string{"--dry-run", ""} {
		mustDo(t, source, clientv3.OpPut("k", "v")) // a dry run raises no fence
		out := second.must(t, fmt.Sprintf("follow --take-over --fence %s --from=http://%s", flag, address))
		before, _, fenced := strings.Cut(out, "The source accepts no more writes")
		if fenced != (flag == "") || !strings.Contains(before, "Warning: the source serves plaintext") || !strings.Contains(before, "shortest TTL of a lease is 10m0s") {
			t.Errorf("follow %s printed\n%s", flag, out)
		}
	}
}

func TestStatus_ReportsThatAMemberIgnoresListenAgent(t *testing.T) {
	t.Parallel()
	m := startCleatd(t, "--listen-agent=web@"+testprocess.ClosedAddress(t)) // the member would fail to listen there
	if out := m.must(t, "status"); !strings.Contains(out, "is ignored, because no rule of this member names the user web") {
		t.Errorf("the status is\n%s", out)
	}
}
