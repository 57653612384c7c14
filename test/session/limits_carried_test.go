// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// carriedTeam is the user ann with the role team, which may write below /team/.
type carriedTeam struct {
	limits *admin.AccessLimits
	leases []int64 // that ann owns
}

const asAnn = " --user=ann:word"

func addCarriedTeam(t testing.TB, m member) *carriedTeam {
	t.Helper()
	for _, line := range []string{
		"role add team", "role grant-permission team readwrite /team/ --prefix", "user add ann:word",
		"user grant-role ann team", "user add root:word", "user grant-role root root", "auth enable",
	} {
		m.must(t, line)
	}
	c := new(carriedTeam)
	c.grant(t, m)
	return c
}

// grant returns a new lease of ann, as cleatctl prints it.
func (c *carriedTeam) grant(t testing.TB, m member) string {
	t.Helper()
	text := strings.Fields(m.must(t, "lease grant 1000"+asAnn))[1]
	id, err := strconv.ParseInt(text, 16, 64)
	if err != nil {
		t.Fatal(err)
	}
	c.leases = append(c.leases, id)
	return text
}

// limit gives both roles a rate of one write, and /team/ a quota.
func (c *carriedTeam) limit(t testing.TB, m member, quota int64) {
	t.Helper()
	m.ctl(t, "role add root") // it may exist
	c.limits = &admin.AccessLimits{
		Rates:  []*admin.RoleRate{{Role: "root", Writes: 1}, {Role: "team", Writes: 1}},
		Quotas: []*admin.PrefixQuota{{Prefix: []byte("/team/"), Bytes: quota}},
	}
	access := admin.NewAccessClient(m.Client(t).ActiveConnection())
	read, err := access.ReadAccess(t.Context(), new(admin.ReadAccessRequest))
	if err == nil {
		change := &admin.ApplyAccessRequest{From: read.Version, Authentication: new(true), Limits: c.limits}
		_, err = access.ApplyAccess(t.Context(), change)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// await waits until a cluster has the limits, and knows the owner of the leases.
func (c *carriedTeam) await(t testing.TB, m member, when string) {
	t.Helper()
	conn := m.Client(t).ActiveConnection()
	testprocess.Eventually(t, "the cluster has the limits and owners "+when, func() error {
		read, err := admin.NewAccessClient(conn).ReadAccess(t.Context(), new(admin.ReadAccessRequest))
		if !proto.Equal(read.GetLimits(), c.limits) {
			return fmt.Errorf("the limits are %v, %v", read.GetLimits(), err)
		}
		found, err := admin.NewSourceClient(conn).Limits(t.Context(), &admin.SourceLimitsRequest{Leases: c.leases})
		if got := fmt.Sprintf("%s", found.GetOwners()); strings.Count(got, "ann") != len(c.leases) {
			return fmt.Errorf("the owners are %s, %v", got, err)
		}
		return nil
	})
}

func TestLimits_SurviveRestoresAndARecovery(t *testing.T) {
	t.Parallel()
	p := startPlace(t, "put k 1")
	team := addCarriedTeam(t, p.member)
	team.limit(t, p.member, 1<<20)
	p.must(t, "put k 2")
	p.backUp(t)()
	team.await(t, p.member, "after a restore")
	p.must(t, "put k 3")
	at := mustDo(t, p.Client(t), clientv3.OpPut("k", "4"))
	p.must(t, "put k 5")
	p.backUp(t)(fmt.Sprint("--at=", at))
	team.await(t, p.member, "after a restore to a revision")
	p.recover(t)
	team.await(t, p.member, "after a recovery")
}

func TestLimits_ReachAMemberThatJoinsARestoredCluster(t *testing.T) {
	t.Parallel()
	m := startChainMember(t, plaintextBackups)
	team := addCarriedTeam(t, m.member)
	team.limit(t, m.member, 1<<20)
	m.putAndAwait(2)
	m.Stop()
	data := "--data-dir=" + filepath.Join(testprocess.TempDir(t), "data")
	mustRun(t, cleatd, "restore", data, m.target)
	restored := startCleatd(t, append(joinable, data)...)
	team.await(t, restored, "after a restore from the chain")
	team.await(t, startJoined(t, restored, "--name=two"), "from a checkpoint")
}

func TestLimits_PassThroughEtcd(t *testing.T) {
	t.Parallel()
	ours := startCleatd(t)
	team := addCarriedTeam(t, ours)
	team.limit(t, ours, 1<<20)
	ours.must(t, "put /team/k v")
	theirs := restoreToEtcd(t, store{t, []string{"--endpoints=" + ours.Endpoint()}, ours.Process}.saveSnapshot())
	theirs.flags = append(theirs.flags, "--user=root:word")
	if got := theirs.ctl("get", "/team/k"); got != "/team/k\nv\n" {
		t.Errorf("etcd has %q", got)
	}
	theirs.ctl("role", "delete", "team")
	team.limits.Rates = team.limits.Rates[:1]
	data := "--data-dir=" + filepath.Join(testprocess.TempDir(t), "data")
	mustRun(t, cleatd, "restore", data, theirs.saveSnapshot())
	team.await(t, startCleatd(t, data), "but for the rate of the role that etcd has deleted")
}

// The follower's own role has a rate of one write too.
func TestFollow_IgnoresLimitsUntilItTakesOver(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	team := addCarriedTeam(t, first)
	team.limit(t, first, 1<<30)
	from := append([]string{"--from=https://" + first.client}, first.IssueCertificate(t, "root").Flags()...)
	follower := second.background(t, append([]string{"follow"}, from...)...)
	team.await(t, second, "after the first load")
	source, here := first.Client(t), second.Client(t)
	mustDo(t, source, clientv3.OpPut("/team/large", strings.Repeat("v", 1<<20)))
	first.must(t, "put /team/leased v --lease="+team.grant(t, first))
	team.grant(t, first) // without keys
	team.await(t, second, "of new leases")

	// The second site gets the lower quota first, and then a backlog of puts that exceed it.
	follower.Stop()
	var last int64
	for i := range 1000 {
		last = mustDo(t, source, clientv3.OpPut(fmt.Sprint("/team/", i), "v"))
	}
	team.limit(t, first, 1000)
	follower = second.background(t, append([]string{"follow"}, from...)...)
	team.await(t, second, "after a change")
	testprocess.Eventually(t, "the second site has every revision", func() error {
		_, err := here.Get(t.Context(), "k", clientv3.WithRev(last))
		return err
	})
	follower.Stop()
	second.Ctl(t, append([]string{"follow", "--take-over"}, from...)...)
	team.await(t, second, "after the take-over")
	testprocess.Eventually(t, "the second site enforces the quota", func() error {
		_, stderr, _ := second.ctl(t, "put /team/more v"+asAnn)
		if !strings.Contains(stderr, rpctypes.ErrNoSpace.Error()) {
			return fmt.Errorf("the put printed %q", stderr)
		}
		return nil
	})
	awaitRateOfAnn(t, second)
}

// awaitRateOfAnn waits until a member refuses deletes that its rate cannot admit within their deadline.
func awaitRateOfAnn(t testing.TB, m member) {
	t.Helper()
	config := clientv3.Config{Endpoints: []string{m.Endpoint()}, Username: "ann", Password: "word", Logger: zap.NewNop()}
	ann, err := clientv3.New(config)
	if err != nil {
		t.Fatal(err)
	}
	defer ann.Close()
	testprocess.Eventually(t, "the member enforces the rate", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		var deletes sync.WaitGroup
		failures := make([]error, 20)
		for i := range failures {
			deletes.Go(func() { _, failures[i] = ann.Delete(ctx, "/team/0") })
		}
		deletes.Wait()
		if !slices.ContainsFunc(failures, func(err error) bool { return status.Code(err) == codes.ResourceExhausted }) {
			return fmt.Errorf("the deletes returned %v", failures)
		}
		return nil
	})
}

// The second site begins with the last release, whose format has no limits.
func TestFollow_GetsLimitsWhenItsFormatRises(t *testing.T) {
	t.Parallel()
	previous, err := filepath.Abs("../../.build/versions/previous")
	if _, missing := os.Stat(previous); err != nil || errors.Is(missing, fs.ErrNotExist) {
		t.Skip("there is no cleatd of another version: make versions")
	}
	first := startCleatd(t)
	team := addCarriedTeam(t, first)
	team.limit(t, first, 1<<20)
	old := member{Member: testcluster.New(t, joinable...)}
	old.Cleatd = previous
	old.Start(t)
	upgraded := startJoined(t, old, "--name=two")
	for i, at := range []member{old, upgraded} {
		first.must(t, fmt.Sprint("role add new", i)) // each loads a snapshot
		follower := at.startFollow(t, first.Endpoint())
		awaitOutput(t, follower, "Warning: the source has limits")
		first.must(t, fmt.Sprint("put --lease=", team.grant(t, first), " k ", i))
		old.awaitValue(t, "k", fmt.Sprint(i))
		if at.Member == old.Member {
			follower.Stop()
		}
	}
	old.Restart(t) // it can load all that it has stored
	old.awaitValue(t, "k", "1")
	old.Cleatd = ""
	old.Restart(t)
	team.await(t, old, "after the upgrade")
}
