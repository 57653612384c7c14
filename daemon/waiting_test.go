// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func (m *testMember) init(r *admin.InitRequest) error {
	_, err := m.adminClient().Init(testContext(m.t), r)
	return err
}

// refusesInit checks that init is refused with a message, and that the machine keeps waiting.
func (m *testMember) refusesInit(says string) {
	m.t.Helper()
	if err := m.init(new(admin.InitRequest)); status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), says) {
		m.t.Errorf("init returned %v, want a refusal with %q", err, says)
	}
	wantNoIdentity(m.t, m.d.process.Config().DataDir)
}

// wantNoIdentity checks that copies of a data directory would share nothing.
func wantNoIdentity(t *testing.T, dataDir string) {
	t.Helper()
	must(t, filepath.WalkDir(dataDir, func(path string, e os.DirEntry, err error) error {
		if err == nil && !e.IsDir() && e.Name() != "LOCK" {
			t.Errorf("a machine without a cluster has written %s", path)
		}
		return err
	}))
}

func TestWaiting_ServesNoDataAndWritesNoIdentity(t *testing.T) {
	o := withoutCluster(advertisedOptions(t, "one"))
	m := startMember(t, o)
	_, err := pb.NewKVClient(m.grpcConn()).Range(testContext(t), &pb.RangeRequest{Key: []byte("k"), Serializable: true})
	if status.Code(err) != codes.Unavailable || reason.Attached(err) != reason.NoCluster {
		t.Errorf("a read returned %v", err)
	}
	for _, way := range []string{"cleatctl init", "cleatctl invite", "cleatctl login --agent", "cleatd restore"} {
		if !strings.Contains(status.Convert(err).Message(), way) {
			t.Errorf("%v does not name %s", err, way)
		}
	}
	for _, name := range []string{listen.Client, listen.Peer, listen.CA} {
		if open := m.d.process.Listeners.Named(name); len(open) > 0 {
			t.Errorf("it has a %s listener", name)
		}
	}
	wantNoIdentity(t, o.Config.DataDir)
}

func TestWaiting_HasNoKeyBeforeItHasReachedItsCluster(t *testing.T) {
	invitation := startMember(t, advertisedOptions(t, "one")).invite(&admin.InviteRequest{})
	o := advertisedOptions(t, "image")
	o.Config.Join, o.Config.TokenFile = []string{testprocess.ClosedAddress(t)}, filepath.Join(t.TempDir(), "token")
	write(t, o.Config.TokenFile, invitation.Token)
	m, _ := startMachine(t, o)
	m.awaitWaiting(o.Config.Join[0], "refused")
	wantNoIdentity(t, o.Config.DataDir)
}

func TestWaiting_ReloadAppliesToTheMemberThatFollows(t *testing.T) {
	o := withoutCluster(testOptions(t, shortDir(t)))
	next := o.Config
	next.Name, next.ListenMetrics = "renamed", testprocess.FreeAddress(t)
	o.Reload = func() (settings.Config, error) { return next, nil }
	m := startMember(t, o)
	_, err := m.adminClient().Reload(testContext(t), new(admin.ReloadRequest))
	must(t, err)

	overSocket := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", o.Config.Socket)
	}}
	for _, transport := range []*http.Transport{{DisableKeepAlives: true}, overSocket} {
		for path, says := range map[string]string{"/metrics": `cleat_faults{check="cluster"} 1`, "/livez": "ok", "/readyz": "no data"} {
			response, err := (&http.Client{Transport: transport}).Get("http://" + next.ListenMetrics + path)
			must(t, err)
			text, err := io.ReadAll(response.Body)
			must(t, err, response.Body.Close())
			if !strings.Contains(string(text), says) || (response.StatusCode == http.StatusOK) == (path == "/readyz") {
				t.Errorf("%s: %s %.200s", path, response.Status, text)
			}
		}
	}

	must(t, m.init(new(admin.InitRequest)))
	m.awaitAdmission()
	if m.list()["renamed"] == nil {
		t.Errorf("the members are %v", m.list())
	}
}

// An attempt holds the right to change the directory's owner for as long as an address stays silent.
func TestWaiting_JoinInterruptsTheSearch(t *testing.T) {
	one := startMember(t, advertisedOptions(t, "one"))
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer silent.Close()
	o := advertisedOptions(t, "two")
	o.Config.Join, o.Config.TokenFile = []string{silent.Addr().String()}, filepath.Join(t.TempDir(), "token")
	write(t, o.Config.TokenFile, one.invite(&admin.InviteRequest{}).Token)
	two, _ := startMachine(t, o)
	attempt, err := silent.Accept()
	must(t, err)
	defer attempt.Close()
	two.join(one.invite(&admin.InviteRequest{}))
}

func TestWaiting_OutlastsARefusedToken(t *testing.T) {
	one := startMember(t, advertisedOptions(t, "one"))
	revoked := one.invite(&admin.InviteRequest{})
	_, err := one.adminClient().RevokeToken(testContext(t), &admin.RevokeTokenRequest{Token: revoked.Token})
	must(t, err)
	o := advertisedOptions(t, "two")
	o.Config.Join, o.Config.TokenFile = []string{revoked.Address}, filepath.Join(t.TempDir(), "token")
	write(t, o.Config.TokenFile, revoked.Token)
	two, _ := startMachine(t, o)
	two.awaitWaiting("revoked")
	two.join(one.invite(&admin.InviteRequest{}))
}

func TestInit_GivesEachCopyOfAnImageItsOwnCluster(t *testing.T) {
	image := withoutCluster(testOptions(t, shortDir(t)))
	must(t, startMember(t, image).shutdown())
	var clusters, keys []string
	for range 2 {
		o := withoutCluster(testOptions(t, shortDir(t)))
		must(t, os.CopyFS(o.Config.DataDir, os.DirFS(image.Config.DataDir)))
		m := startMember(t, o)
		must(t, m.init(new(admin.InitRequest)))
		m.awaitAdmission()
		m.mustPut("k", "v")
		again, err := m.adminClient().Init(testContext(t), &admin.InitRequest{ForceNewCluster: true})
		must(t, err, want(again.Created, false))
		m.awaitStatus(func(s *admin.StatusResponse) error {
			clusters, keys = append(clusters, fmt.Sprint(s.ClusterId)), append(keys, s.ClusterKey.Id)
			must(t, want(s.Database.Revision, 2))
			return nil
		})
	}
	if clusters[0] == clusters[1] || keys[0] == keys[1] {
		t.Errorf("the clusters %v have the keys %v", clusters, keys)
	}
}

func TestInit_IsRefusedIfAnotherClusterMayBeMeant(t *testing.T) {
	other, backups := advertisedOptions(t, "other"), t.TempDir()
	other.Config.BackupTo, other.Config.BackupRecipients = backups, plaintext
	running := startMember(t, other)
	testprocess.Eventually(t, "a backup", func() error {
		found, err := filepath.Glob(filepath.Join(backups, "*.db"))
		return errors.Join(err, want(len(found), 1))
	})
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer mute.Close()
	go func() {
		for c, err := mute.Accept(); err == nil; c, err = mute.Accept() {
			_ = c.Close() // neither a member nor a refusal
		}
	}()
	for says, change := range map[string]func(*settings.Config){
		"cleatd restore " + backups:              func(c *settings.Config) { c.ContinuousBackupTo = backups },
		"cannot tell whether a cluster has left": func(c *settings.Config) { c.BackupTo = filepath.Join(backups, "unmounted", "cleat") },
		"a cluster runs at":                      func(c *settings.Config) { c.Join = []string{running.d.process.Listeners.PeerAddress()} },
		"cannot tell whether a cluster runs":     func(c *settings.Config) { c.Join = []string{mute.Addr().String()} },
	} {
		o := testOptions(t, shortDir(t))
		change(&o.Config)
		m := startMember(t, o) // with --init-if-empty
		m.awaitWaiting(says, "--force-new-cluster")
		m.refusesInit(says)
		must(t, m.init(&admin.InitRequest{ForceNewCluster: true}))
		m.awaitAdmission()
		must(t, m.shutdown())
	}
}

func TestInit_IsRefusedIfTheMemberCouldNotListen(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	o := withoutCluster(testOptions(t, shortDir(t)))
	o.Config.ListenClient = taken.Addr().String()
	startMember(t, o).refusesInit("listen-client")
}

func TestInitIfEmpty_FoundsNothingAfterAStop(t *testing.T) {
	o := testOptions(t, shortDir(t))
	stopped, stop := context.WithCancel(t.Context())
	stop()
	if _, err := Open(stopped, o); !errors.Is(err, context.Canceled) {
		t.Errorf("the start returned %v", err)
	}
	wantNoIdentity(t, o.Config.DataDir)
}
