// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/s3server"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// cuttable is a network that opens nothing while it is cut.
type cuttable struct {
	raft.Network
	cut *atomic.Bool
}

func (n cuttable) Dial(ctx context.Context, member uint64, address string) (net.Conn, error) {
	if n.cut.Load() {
		return nil, raft.ErrUnreachable
	}
	return n.Network.Dial(ctx, member, address)
}

func (n cuttable) Call(ctx context.Context, member uint64, address string, request []byte) ([]byte, error) {
	if n.cut.Load() {
		return nil, raft.ErrUnreachable
	}
	return n.Network.Call(ctx, member, address, request)
}

func (n cuttable) SendCheckpoint(ctx context.Context, member uint64, address string, state io.WriterTo) error {
	if n.cut.Load() {
		return raft.ErrUnreachable
	}
	return n.Network.SendCheckpoint(ctx, member, address, state)
}

// replacement is a sole voter that returns from an old disk image, and a learner that keeps running.
type replacement struct {
	t         *testing.T
	cut       atomic.Bool
	to, image string
	voter     Options
	leader    *testMember
	learner   *reloadableMember
}

func (r *replacement) options(name string) Options {
	o := withShortLog(advertisedOptions(r.t, name))
	shorten := o.faults.raft
	o.faults.raft = func(c *raft.Config) {
		if name == "one" {
			shorten(c)
		}
		c.Network = cuttable{c.Network, &r.cut}
	}
	return o
}

// beginReplacement takes the image, and archives the writes that will be lost.
func beginReplacement(t *testing.T) *replacement {
	r := &replacement{t: t, to: t.TempDir()}
	o := r.options("two")
	continuously(&o, r.to)
	r.takeImage(o)
	r.learner = beginReloading(t, o)
	for range 10 {
		r.leader.mustPut("lost", "write")
	}
	r.learner.awaitArchived()
	return r
}

// takeImage forms the cluster, and copies the voter's disk. It leaves the learner stopped, and
// returns the learner's last index.
func (r *replacement) takeImage(learner Options) (last uint64) {
	t := r.t
	r.image = filepath.Join(shortDir(t), "image")
	r.voter = r.options("one")
	r.leader = startMember(t, r.voter)
	r.learner = beginReloading(t, withoutCluster(learner))
	r.learner.join(r.leader.invite(&admin.InviteRequest{Learner: true}))
	r.learner.awaitArchived()
	last = r.learner.member().consensus.node.Status().Last
	must(t, r.learner.shutdown(), r.leader.shutdown(), os.CopyFS(r.image, os.DirFS(r.voter.Config.DataDir)))
	// The exchange of incarnations stops a voter that returns without a later term.
	fromImage := r.voter
	fromImage.Config.DataDir = r.image
	for range 3 {
		must(t, startMember(t, fromImage).shutdown())
	}
	r.leader = startMember(t, r.voter)
	return last
}

// rollBack starts the voter from its image, in a later term and cut off from the learner.
func (r *replacement) rollBack() {
	r.cut.Store(true)
	must(r.t, r.leader.shutdown(), os.RemoveAll(r.voter.Config.DataDir), os.Rename(r.image, r.voter.Config.DataDir))
	r.leader = startMember(r.t, r.voter)
}

// replace truncates the leader's log without a new revision, and lets it send a checkpoint.
func (r *replacement) replace() {
	past := r.learner.member().consensus.node.Status().Last + 20
	for r.leader.member().consensus.node.Status().First <= past {
		_, err := r.leader.client.Delete(testContext(r.t), strings.Repeat("absent", 150))
		must(r.t, err)
	}
	r.cut.Store(false)
	testprocess.Eventually(r.t, "the learner has the leader's state", func() error {
		if applied := r.learner.member().consensus.node.Status().Applied; applied <= past {
			return fmt.Errorf("it has applied entry %d", applied)
		}
		return nil
	})
}

func (r *replacement) awaitLog(text string) {
	r.t.Helper()
	testprocess.Eventually(r.t, "the learner logs "+text, func() error {
		if log := r.learner.said.String(); !strings.Contains(log, text) {
			return fmt.Errorf("its log:\n%s", log)
		}
		return nil
	})
}

func (r *replacement) chains() (all []*chain.Chain) {
	store := archive.Folder{Path: r.to}.Objects()
	ids, err := chain.List(r.t.Context(), store, 0)
	must(r.t, err)
	for _, id := range ids {
		c, err := chain.Open(r.t.Context(), store, id)
		must(r.t, err)
		all = append(all, c)
	}
	return all
}

// wantLostChainKept waits until the learner has saved the new history, and checks where.
func (r *replacement) wantLostChainKept(before []chain.Range) {
	r.t.Helper()
	testprocess.Eventually(r.t, "a chain has the new history", func() error {
		status := r.learner.member().services.backups.ChainStatus()
		if status.Failure != "" || status.Exposure != 0 || status.Chain.Number == 0 {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})
	status, all := r.learner.member().services.backups.ChainStatus(), r.chains()
	if after := all[0].Ranges(); status.Chain.Number != 2 || !slices.Equal(before, after) {
		r.t.Errorf("the learner writes chain %d of %d, and reports the gap %q\nchain 1 had %v\nand now has %v",
			status.Chain.Number, len(all), status.Gap, before, after)
	}
}

// pauseLearner gives it an archiver that has compared the chain, and will not look again by itself.
func (r *replacement) pauseLearner() {
	must(r.t, r.learner.reloadWith(func(c *settings.Config) { c.ContinuousBackupEvery = time.Hour }).Err)
	r.learner.awaitRestorable()
}

func TestReplacedState_BeginsAnotherChain(t *testing.T) {
	r := beginReplacement(t)
	before := r.chains()[0].Ranges()
	r.rollBack()
	r.replace()
	r.wantLostChainKept(before)
}

func TestReplacedState_SavesTheLastWriteAtAStop(t *testing.T) {
	r := beginReplacement(t)
	r.pauseLearner()
	r.rollBack()
	r.replace()
	r.learner.mustPut("acknowledged", "by the only member with a backup")
	r.learner.awaitWrite()
	revision := r.learner.member().storage.store.Revision()
	must(t, r.learner.shutdown())
	if ranges := verifiedRanges(t, r.to, 2); ranges[0].Last.Revision != revision {
		t.Errorf("chain 2 has %v, want revision %d", ranges, revision)
	}
}

// A pruning becomes due while the learner has no quorum. The leader from the image then confirms it.
func TestReplacedState_DoesNotPruneTheLostChain(t *testing.T) {
	r := beginReplacement(t)
	r.pauseLearner()
	r.learner.mustPut("lost", "too") // a learner takes its turn only if the chain lacks a change
	r.rollBack()

	// A new archiver stands in for the hour after which a pruning is due.
	must(t, r.learner.reloadWith(func(c *settings.Config) { c.ContinuousBackupEvery = time.Second }).Err)
	r.awaitLog("cannot catch up")
	lost := r.chains()[0]
	surplus := filepath.Join(r.to, lost.ID.String(), "00000000000000000000-abandoned.base.zst")
	must(t, os.WriteFile(surplus, nil, 0o600))
	r.replace()
	r.wantLostChainKept(lost.Ranges())
	if _, err := os.Stat(surplus); err != nil {
		t.Errorf("the chain is pruned: %v", err)
	}
}

// The operator has started an old image by mistake, and has returned to the current disk. Chain 2
// has the last copy of the image's writes. The learner then merely lags.
func TestReplacedState_KeepsAHealthyMemberOnItsChain(t *testing.T) {
	r := beginReplacement(t)
	must(t, r.learner.shutdown(), r.leader.shutdown())
	image := r.voter
	image.Config.DataDir = r.image
	continuously(&image, r.to)
	m := startMember(t, image)
	m.awaitGap(2, "old disk image")
	must(t, m.shutdown())
	r.leader = startMember(t, r.voter)
	o := r.options("two")
	o.Config = *r.learner.next.Load()
	r.learner = beginReloading(t, o)
	r.learner.awaitArchived()

	r.cut.Store(true)
	must(t, r.leader.shutdown()) // this closes the connections
	r.leader = startMember(t, r.voter)
	r.leader.mustPut("missed", "write")
	r.replace()
	if status := r.learner.awaitArchived(); status.Chain.Number != 1 {
		t.Errorf("the learner writes %v", status.Chain)
	}
}

// slowBucket counts the listings of chains, and holds the uploads of bases while it is slow.
type slowBucket struct {
	bucket         http.Handler
	slow           atomic.Bool
	released       chan struct{}
	held, listings atomic.Int64
}

func (b *slowBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if b.slow.Load() && r.Method != http.MethodGet && strings.Contains(r.URL.Path, ".base.zst") {
		b.held.Add(1)
		<-b.released
	}
	if query := r.URL.Query(); query.Has("list-type") && strings.Contains(query.Get("prefix"), "-chain") {
		b.listings.Add(1)
	}
	b.bucket.ServeHTTP(w, r)
}

func awaitRequests(t *testing.T, what string, counter *atomic.Int64, want int64) {
	t.Helper()
	testprocess.Eventually(t, what, func() error {
		if n := counter.Load(); n < want {
			return fmt.Errorf("%d of %d requests", n, want)
		}
		return nil
	})
}

// The state is replaced while the learner uploads a base, which is then the last copy of the lost
// writes. New recipients make it begin that base.
func TestReplacedState_ComparesABaseThatWasInFlight(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	bucket := s3server.StartMemory(t)
	link := &slowBucket{bucket: bucket, released: make(chan struct{})}
	server := httptest.NewTLSServer(link)
	t.Cleanup(server.Close)
	release := sync.OnceFunc(func() { close(link.released) })
	defer release()

	r := &replacement{t: t, to: "s3://" + s3server.Bucket}
	o := r.options("two")
	continuously(&o, r.to)
	o.Config.BackupS3Endpoint = server.URL
	o.Config.BackupS3CAFile = filepath.Join(t.TempDir(), "ca.pem")
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	must(t, os.WriteFile(o.Config.BackupS3CAFile, ca, 0o600))
	_, o.Config.BackupRecipients = newRecipient()
	last := r.takeImage(o)
	r.leader.cutLog(last + 20) // these writes will be lost

	_, o.Config.BackupRecipients = newRecipient()
	link.slow.Store(true)
	r.learner = beginReloading(t, o)
	awaitRequests(t, "a base is in flight", &link.held, 1)
	lost := chain.ID{Cluster: r.learner.member().view.get().ClusterID, Number: 1}
	surplus := lost.String() + "/00000000000000000000-abandoned.base.zst"
	bucket.Put(surplus, nil, 0)
	r.rollBack()
	r.replace()
	awaitRequests(t, "the learner has looked again", &link.listings, link.listings.Load()+2)
	release()

	r.learner.awaitGap(2, "old disk image")
	if !slices.Contains(bucket.Keys(), surplus) {
		t.Error("the learner has pruned the chain with the lost writes")
	}
}
