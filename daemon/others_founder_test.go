// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	grpcpeer "google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/internal/testsupport/testprocess"
	"github.com/cleatd/cleat/pki"
)

func TestJoin_UnusedFounderJoinsTheMemberWithData(t *testing.T) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options, 1)
	startMember(t, options[1])
	startMember(t, options[0]).has("k")
}

// A member without a leader responds only at the caller's deadline.
func TestJoin_UnusedFounderWaitsForAClusterWithoutALeader(t *testing.T) {
	options := equalOptions(t, "one", "two", "three")
	runAlone(t, options[:1])
	others := slices.Clone(options[1:])
	for i := range others {
		others[i].Config.Join = options[0].Config.Join[1:]
	}
	members := startTogether(t, others)
	members[1].awaitVoter()
	must(t, members[0].put("k", 10))
	must(t, members[1].shutdown())
	stop := startWaiting(t, options[0], "cannot join the cluster; retrying", options[1].Config.ListenPeer)

	// It keeps waiting while that member is down, as for a recovery.
	must(t, members[0].shutdown())
	l, err := net.Listen("tcp", options[1].Config.ListenPeer)
	must(t, err)
	must(t, l.(*net.TCPListener).SetDeadline(time.Now().Add(time.Minute)))
	for range 3 {
		conn, err := l.Accept()
		must(t, err)
		must(t, conn.Close())
	}
	must(t, l.Close())
	stop()

	// And after its own restart.
	startWaiting(t, options[0], "cannot join the cluster; retrying", options[1].Config.ListenPeer)()

	startTogether(t, others)
	startMember(t, options[0]).has("k")
}

// awaitingFounder returns the options of three stopped members. The first is unused, and has
// seen the second without a leader. The third was down then. These two have the key k.
func awaitingFounder(t *testing.T) []Options {
	t.Helper()
	options := equalOptions(t, "one", "two", "three")
	runAlone(t, options[:1])
	others := slices.Clone(options[1:])
	for i := range others {
		others[i].Config.Join = options[0].Config.Join[1:]
	}
	members := startTogether(t, others)
	members[1].awaitVoter()
	must(t, members[0].put("k", 10), members[1].shutdown())
	startUntilLogged(t, options[0], "cannot join the cluster; retrying", options[1].Config.ListenPeer)
	must(t, members[0].shutdown())
	return options
}

// serves reports whether a member starts, instead of failing or waiting for a cluster.
func serves(t *testing.T, o Options) bool {
	t.Helper()
	log := new(logBuffer)
	o.Logger = slog.New(slog.NewTextHandler(log, nil))
	ctx, stop := context.WithCancel(t.Context())
	started := make(chan bool, 1)
	go func() {
		d, err := Open(ctx, o)
		if err == nil {
			_ = d.Close() // only the start matters
		}
		started <- err == nil
	}()
	testprocess.Eventually(t, "the start", func() error {
		if len(started) == 0 && !strings.Contains(log.String(), "cannot join the cluster; retrying") {
			return errors.New(log.String())
		}
		return nil
	})
	stop()
	return <-started
}

func TestJoin_AwaitingFounderDoesNotServeWithoutItsToken(t *testing.T) {
	founder := awaitingFounder(t)[0]
	if serves(t, founder) {
		t.Fatal("it serves with its token")
	}
	must(t, os.Remove(founder.Config.ClusterTokenFile))
	if serves(t, founder) {
		t.Error("it serves a second, empty cluster")
	}
}

func TestJoin_AwaitingFounderWaitsAfterThatMemberLostItsDisk(t *testing.T) {
	options := awaitingFounder(t)
	must(t, os.RemoveAll(options[1].Config.DataDir))
	defer startWaiting(t, options[1], "cannot join the cluster; retrying")()
	if serves(t, options[0]) {
		t.Error("it serves a second, empty cluster while the member with the data is down")
	}
}

func TestJoin_UnusedFounderWaitsForTheClusterOfItsNamesake(t *testing.T) {
	options := equalOptions(t, "one", "one")
	runAlone(t, options, 1)
	namesake := startMember(t, options[1])
	if serves(t, options[0]) {
		t.Fatal("it serves beside its namesake")
	}
	must(t, namesake.shutdown())
	if serves(t, options[0]) {
		t.Error("it serves a second, empty cluster")
	}
}

func TestJoin_AwaitingFounderDoesNotServeWithAnEmptyJoinCredential(t *testing.T) {
	founder, dir := awaitingFounder(t)[0], t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", dir)
	founder.Config.Join = nil
	must(t, os.WriteFile(filepath.Join(dir, "join"), nil, 0o600))
	if serves(t, founder) {
		t.Error("it serves a second, empty cluster")
	}
}

// invitingEntry proves the cluster token and returns a join token, as a member does.
type invitingEntry struct {
	admin.UnimplementedEntryServer
	cluster pki.ClusterToken
	token   string
}

func (e invitingEntry) Discover(ctx context.Context, _ *admin.DiscoverRequest) (*admin.DiscoverResponse, error) {
	p, _ := grpcpeer.FromContext(ctx)
	proof, err := e.cluster.Proof(pki.ServerSide, p.AuthInfo.(credentials.TLSInfo).State)
	return &admin.DiscoverResponse{Proof: proof, Token: e.token}, err
}

// The founder refuses the member's certificate, as it does if its own clock is wrong.
func TestJoin_UnusedFounderDoesNotServeAfterAFailedAdmission(t *testing.T) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options[:1])
	token, err := credential.ClusterToken(&options[1].Config)
	must(t, err)
	config, err := pki.DiscoveryListenerTLS()
	must(t, err)
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(config)))
	defer server.Stop()
	invitation := startMember(t, advertisedOptions(t, "two")).invite(&admin.InviteRequest{})
	admin.RegisterEntryServer(server, invitingEntry{cluster: token, token: invitation.Token})
	l, err := net.Listen("tcp", options[1].Config.ListenPeer)
	must(t, err)
	go func() { _ = server.Serve(l) }() // until Stop
	if serves(t, options[0]) {
		t.Error("it serves a second, empty cluster")
	}
}

// The other member has no cluster token, and waits for an invitation from the founder.
func TestJoin_UnusedFounderTakesABrokenConnectionForNoCluster(t *testing.T) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options[:1])
	config, err := pki.DiscoveryListenerTLS()
	must(t, err)
	l, err := net.Listen("tcp", options[1].Config.ListenPeer)
	must(t, err)
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(config)), grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return status.Error(codes.PermissionDenied, "no cluster token")
	}))
	defer server.Stop()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = tls.Server(conn, config).Handshake(), conn.Close()
		}
		_ = server.Serve(l) // until Stop
	}()
	startMember(t, options[0])
}

func TestJoin_FounderForgetsAClusterOnceAllAreNew(t *testing.T) {
	options := equalOptions(t, "one", "one")
	runAlone(t, options, 1)
	namesake := startMember(t, options[1])
	if serves(t, options[0]) {
		t.Fatal("it serves beside its namesake")
	}
	must(t, namesake.shutdown())
	token, err := credential.ClusterToken(&options[1].Config)
	must(t, err)
	l, err := net.Listen("tcp", options[1].Config.ListenPeer)
	must(t, err)
	stop, err := adminserver.ServeNewcomer(token, options[0].Config.ListenPeer, l)
	must(t, err)
	must(t, startMember(t, options[0]).shutdown())
	stop()
	if !serves(t, options[0]) {
		t.Error("it has founded the cluster, and waits for the former one again")
	}
}

func TestJoin_UnusedFounderWaitsForAClusterOfANewerFormat(t *testing.T) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options[:1])
	options[1].Config.Join = options[1].Config.Join[1:]
	newer := startMember(t, options[1])
	newer.mustPut("k", "v")
	newer = newer.restartWithFormat(newerFormat)
	newer.awaitStatus(func(*admin.StatusResponse) error { return want(newer.member().machine.Format(), newerFormat) })
	startUntilLogged(t, options[0], "cannot join the cluster; retrying", "install a newer cleatd")
}

// A member of an older version reports that it has no leader, but sends no header.
func TestJoin_UnusedFounderWaitsForAnOlderCluster(t *testing.T) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options[:1])
	config, err := pki.DiscoveryListenerTLS()
	must(t, err)
	l, err := net.Listen("tcp", options[1].Config.ListenPeer)
	must(t, err)
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(config)), grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return status.Error(codes.Unavailable, "the cluster cannot add a member now: no leader")
	}))
	defer server.Stop()
	go func() { _ = server.Serve(l) }() // until Stop
	if serves(t, options[0]) {
		t.Error("it serves a second, empty cluster")
	}
}

func TestJoin_UnusedFounderDoesNotServeBesideALockedMember(t *testing.T) {
	options := equalOptions(t, "one", "two")
	runAlone(t, options, 1)
	must(t, startMember(t, options[1]).member().pki.Lock(testContext(t), false))
	if serves(t, options[0]) {
		t.Error("it serves a second, empty cluster")
	}
}
