// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/crypto/acme"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/testprocess"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
)

// createACMEOrder creates an ACME order that nobody finishes.
func (m *testMember) createACMEOrder() {
	m.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(m.member().pki.Bundle())
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		m.t.Fatal(err)
	}
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}}
	c := &acme.Client{Key: key, HTTPClient: web, DirectoryURL: "https://" + m.d.listeners.Status().Ca + "/acme/acme/directory"}
	if _, err := c.Register(testContext(m.t), new(acme.Account), acme.AcceptTOS); err != nil {
		m.t.Fatal(err)
	}
	if _, err := c.AuthorizeOrder(testContext(m.t), acme.DomainIDs("web.example.internal")); err != nil {
		m.t.Fatal(err)
	}
}

// ledger returns the expiry of each ledger record by bucket and key.
func (m *testMember) ledger() map[[2]string]time.Time {
	m.t.Helper()
	v, err := m.member().machine.View()
	if err != nil {
		m.t.Fatal(err)
	}
	defer v.Close()
	found := map[[2]string]time.Time{}
	if err := v.Ledger(func(key, value []byte) error {
		item, err := state.DecodeLedgerItem(key, value)
		found[[2]string{item.Bucket, string(item.Key)}] = item.Expires
		return err
	}); err != nil {
		m.t.Fatal(err)
	}
	return found
}

func bucketsOf(items map[[2]string]time.Time) []string {
	var buckets []string
	for at := range items {
		buckets = append(buckets, at[0])
	}
	slices.Sort(buckets)
	return slices.Compact(buckets)
}

func TestLedgerExpiry_DeletesOnlyExpiredRecords(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.ListenCA, o.Config.ACMENames = "127.0.0.1:0", []string{"*.example.internal"}
	m := startMember(t, o)
	m.createACMEOrder()
	m.revoke(serialOf(m.issue()))
	if _, err := m.adminClient().CreateToken(testContext(t), &admin.CreateTokenRequest{Client: "bob"}); err != nil {
		t.Fatal(err)
	}
	text, err := m.member().pki.CreateOneTimeToken(pki.OneTimeTokenRequest{Profile: pki.Client, Name: "carol", Addresses: []string{"localhost"}})
	if err != nil {
		t.Fatal(err)
	}
	token, err := m.member().pki.VerifySignToken(text)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.member().pki.UseOneTimeToken(testContext(t), token); err != nil {
		t.Fatal(err)
	}
	const hour, day = time.Hour, 24 * time.Hour
	began, left := time.Now(), m.ledger()
	for _, c := range []struct {
		after time.Duration
		gone  []string
	}{
		{0, nil},
		{hour / 2, []string{"pki/used_ott"}},
		{2 * hour, []string{"pki/acme_account_orders", "pki/acme_nonces"}},
		{26 * hour, []string{"pki/acme_orders", "pki/tokens"}},
		{80 * day, []string{"pki/member-certs"}},
		{100 * day, []string{"pki/audit", "pki/revoked_x509_certs", "pki/x509_certs", "pki/x509_certs_data"}},
		{401 * day, []string{"pki/acme_accounts"}},
	} {
		now := began.Add(c.after)
		if err := m.member().deleteExpired(testContext(t), now); err != nil {
			t.Fatal(err)
		}
		before := left
		left = m.ledger()
		for at, ends := range before {
			if _, is := left[at]; is != (ends.IsZero() || ends.After(now)) {
				t.Errorf("after %v it is %v that there is %q, which ends at %v", c.after, is, at, ends)
			}
		}
		gone := slices.DeleteFunc(bucketsOf(before), func(bucket string) bool { return slices.Contains(bucketsOf(left), bucket) })
		if !slices.Equal(gone, c.gone) {
			t.Errorf("after %v %q is deleted, want %q", c.after, gone, c.gone)
		}
	}
	if want := []string{"pki/ca", "pki/crl", "pki/keys"}; !slices.Equal(bucketsOf(left), want) {
		t.Errorf("never deleted: %q, want %q", bucketsOf(left), want)
	}
}

func TestLedgerExpiry_IgnoresAClockThatJumps(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for name, c := range map[string]struct {
		uptime, firstReading time.Duration // the reading is relative to the true time
		deletes              bool
	}{
		"an old cluster":                     {uptime: year, deletes: true},
		"a cluster restored with that clock": {uptime: time.Hour, firstReading: year},
	} {
		t.Run(name, func(t *testing.T) {
			m := startMember(t, testOptions(t, shortDir(t)))
			serial := serialOf(m.issue())
			m.revoke(serial)
			m.setClock(c.uptime, c.firstReading)
			expired := pki.Op{Bucket: "test", Key: []byte("k"), Value: []byte{1}, Expires: time.Now().Add(-time.Hour - c.firstReading)}
			if _, err := (ledger{m.member()}).Commit(testContext(t), []pki.Op{expired}); err != nil {
				t.Fatal(err)
			}
			if err := m.member().collect(testContext(t), time.Now().Add(year)); err != nil {
				t.Fatal(err)
			}
			left := bucketsOf(m.ledger())
			if !slices.Contains(left, "pki/revoked_x509_certs") || !slices.Contains(left, "pki/x509_certs") || slices.Contains(left, "test") == c.deletes {
				t.Errorf("left: %q", left)
			}
		})
	}
}

// setClock gives the cluster an uptime, and makes it expect a time of day that differs from
// the true one by offset.
func (m *testMember) setClock(uptime, offset time.Duration) {
	m.t.Helper()
	record := fmt.Appendf(nil, `{"uptime": %d, "epochs": [%d]}`, uptime, time.Now().Add(offset-uptime).UnixMilli())
	if _, err := (ledger{m.member()}).Commit(testContext(m.t), []pki.Op{{Bucket: "clock", Key: []byte("uptime"), Value: record}}); err != nil {
		m.t.Fatal(err)
	}
}

func TestLedger_KeepsItemsWhileTheClockIsWrong(t *testing.T) {
	const year = 365 * 24 * time.Hour
	m := startMember(t, testOptions(t, shortDir(t)))
	l, key := ledger{m.member()}, []byte("k")
	put := func(expires time.Time, condition pki.Condition) bool {
		done, err := l.Commit(testContext(t), []pki.Op{{Bucket: "test", Key: key, Value: []byte{1}, Expires: expires, If: condition}})
		if err != nil {
			t.Fatal(err)
		}
		return done
	}

	m.setClock(year, -year) // so the time of day is a year ahead
	put(time.Now().Add(time.Hour-year), pki.Always)
	value, _ := l.Get(testContext(t), "test", key)
	items, _ := l.List(testContext(t), "test", nil)
	local, _ := localLedger{l.machine}.List("test", nil)
	if value == nil || len(items) != 1 || len(local) != 1 || put(time.Time{}, pki.Absent) {
		t.Errorf("a clock that is ahead hides an item: %v, %v, %v", value, items, local)
	}

	m.setClock(year, year) // a year behind
	put(time.Now().Add(time.Hour), pki.Always)
	if expires := m.ledger()[[2]string{"test", "k"}]; expires.Before(time.Now().Add(year)) {
		t.Errorf("the item expires at %v, before the corrected time", expires)
	}
}

func TestLedgerExpiry_NeedsSeveralCommands(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	ends := time.Now().Add(time.Hour)
	for range 3 {
		var ops []pki.Op
		for range collectBatch {
			ops = append(ops, pki.Op{Bucket: "test", Key: []byte(rand.Text()), Value: []byte{1}, Expires: ends})
		}
		if _, err := (ledger{m.member()}).Commit(testContext(t), ops); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.member().deleteExpired(testContext(t), ends); err != nil {
		t.Fatal(err)
	}
	if left := bucketsOf(m.ledger()); slices.Contains(left, "test") {
		t.Errorf("left: %q", left)
	}
}

func TestRetention_CountsAcrossARestartAndAReload(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	put := func() int64 {
		r, err := m.client.Put(testContext(t), "k", "v")
		must(t, err, m.member().collect(testContext(t), time.Now()))
		return r.Header.Revision
	}
	old, l := put(), ledger{m.member()}
	var record map[string]any
	raw, err := l.Get(testContext(t), "clock", []byte("uptime"))
	must(t, err, json.Unmarshal(raw, &record))
	record["uptime"] = 13 * time.Hour
	raw, _ = json.Marshal(record)
	_, err = l.Commit(testContext(t), []pki.Op{{Bucket: "clock", Key: []byte("uptime"), Value: raw}})
	must(t, err)
	put()
	must(t, m.shutdown())

	r := beginReloading(t, o)
	r.reloadWith(func(c *settings.Config) { c.CompactionRetention = "12h" })
	testprocess.Eventually(t, "a compaction", func() error { return want(r.member().store.Compacted(), old) })
}

var leases = flag.Int("leases", 1000, "how many leases a member holds and lets expire")

// leaseClients holds many leases at one member, each with a key.
type leaseClients struct {
	*testMember
	ids []clientv3.LeaseID // of key i
}

func (c *leaseClients) key(i int) string { return fmt.Sprintf("leased/%06d", i) }

// isKeptAlive reports whether a client renews the lease, which is so for every
// hundredth.
func (c *leaseClients) isKeptAlive(i int) bool { return i%100 == 0 }

// ttl is long enough to grant all leases before the first one expires. Renewed
// leases have the shortest.
func (c *leaseClients) ttl(i int) int64 {
	if c.isKeptAlive(i) {
		return 6
	}
	return int64(15 + len(c.ids)/500)
}

// grant creates the leases and keys from many clients at once, and keeps some
// alive until ctx ends.
func (c *leaseClients) grant(ctx context.Context) error {
	group, within := errgroup.WithContext(c.t.Context())
	group.SetLimit(64)
	for i := range c.ids {
		group.Go(func() error {
			granted, err := c.client.Grant(within, c.ttl(i))
			if err != nil {
				return err
			}
			c.ids[i] = granted.ID
			if _, err = c.client.Put(within, c.key(i), "", clientv3.WithLease(granted.ID)); err != nil || !c.isKeptAlive(i) {
				return err
			}
			answers, err := c.client.KeepAlive(ctx, granted.ID)
			if err == nil {
				go func() {
					for range answers { // ends with ctx or the client
					}
				}()
			}
			return err
		})
	}
	return group.Wait()
}

// awaitExpiry waits until only renewed leases are left, and returns how often
// each key was deleted.
func (c *leaseClients) awaitExpiry(ctx context.Context, deleted clientv3.WatchChan, left int) (map[string]int, error) {
	times := make(map[string]int)
	for left > 0 {
		select {
		case <-ctx.Done():
			return times, fmt.Errorf("%d keys have not been deleted: %w", left, ctx.Err())
		case r, open := <-deleted:
			if err := r.Err(); err != nil || !open {
				return times, fmt.Errorf("the watcher ended with %d keys left: %w", left, err)
			}
			for _, e := range r.Events {
				times[string(e.Kv.Key)]++
			}
			left -= len(r.Events)
		}
	}
	return times, nil
}

// checkLeasesLeft checks the number of leases and keys.
func (c *leaseClients) checkLeasesLeft(want int) {
	c.t.Helper()
	held, err := c.client.Leases(testContext(c.t))
	if err != nil || len(held.Leases) != want {
		c.t.Errorf("%d leases are left (%v), want %d", len(held.Leases), err, want)
	}
	keys, err := c.client.Get(testContext(c.t), "leased/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil || keys.Count != int64(want) {
		c.t.Errorf("%d keys are left (%v), want %d", keys.Count, err, want)
	}
}

// Every key is deleted once, and none remains.
func TestLeaseExpiry_ThousandsOfLeases(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for leases of seconds")
	}
	c := &leaseClients{testMember: startMember(t, testOptions(t, t.TempDir())), ids: make([]clientv3.LeaseID, *leases)}
	renewing, stop := context.WithCancel(t.Context())
	defer stop()
	ending, cancel := context.WithTimeout(t.Context(), testTimeout+time.Duration(*leases)*10*time.Millisecond)
	defer cancel()
	deleted := c.client.Watch(ending, "leased/", clientv3.WithPrefix(), clientv3.WithFilterPut(), clientv3.WithCreatedNotify())
	nextResponse(t, deleted)
	if err := c.grant(renewing); err != nil {
		t.Fatal(err)
	}
	c.checkLeasesLeft(len(c.ids))
	kept := (len(c.ids) + 99) / 100
	times, err := c.awaitExpiry(ending, deleted, len(c.ids)-kept)
	if err != nil {
		t.Fatal(err)
	}
	for i := range c.ids {
		want := 1
		if c.isKeptAlive(i) {
			want = 0
		}
		if got := times[c.key(i)]; got != want {
			t.Fatalf("key %d, renewed %v, was deleted %d times", i, c.isKeptAlive(i), got)
		}
	}
	c.checkLeasesLeft(kept)
	stop()
	if times, err = c.awaitExpiry(ending, deleted, kept); err != nil {
		t.Errorf("after the last renewal: %v, %v", times, err)
	}
	c.checkLeasesLeft(0)
	if err := c.shutdown(); err != nil {
		t.Error(err)
	}
}

// restartWithFormat restarts the member as a version that supports a data
// format.
func (m *testMember) restartWithFormat(newest uint32) *testMember {
	m.t.Helper()
	o := Options{Config: *m.d.config(), Level: m.d.level, Logger: m.d.log, newestFormat: newest}
	o.Config.ListenPeer = m.d.listeners.Named(listen.Peer)[0].Addr().String() // where the others look
	if err := m.shutdown(); err != nil {
		m.t.Fatal(err)
	}
	return startMember(m.t, o)
}

// newerFormat is a data format that only a later version supports.
const newerFormat = state.Format + 1

func TestFormat_RaisedOnceAllMembersSupportIt(t *testing.T) {
	members := startThree(t)
	for i := range members {
		members[i] = members[i].restartWithFormat(newerFormat)
		for j, m := range members {
			if _, err := m.client.Put(testContext(t), fmt.Sprint(i, j), "v"); err != nil {
				t.Fatalf("put at %d after %d members were upgraded: %v", j, i+1, err)
			}
			// A linearizable read: the member has applied all committed entries.
			if got, err := m.client.Get(testContext(t), fmt.Sprint(i, j)); err != nil || len(got.Kvs) != 1 {
				t.Fatalf("get at %d after %d members were upgraded: %v, %v", j, i+1, got, err)
			}
			if format := m.member().machine.Format(); format > state.Format && i < 2 {
				t.Fatalf("member %d is at format %d after %d members were upgraded", j, format, i+1)
			}
		}
	}
	for _, m := range members {
		m.awaitStatus(func(*admin.StatusResponse) error {
			if format := m.member().machine.Format(); format != newerFormat {
				return fmt.Errorf("format %d", format)
			}
			return nil
		})
	}

	old := startMember(t, advertisedOptions(t, "old"))
	invitation := members[0].invite(&admin.InviteRequest{})
	_, err := old.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address})
	text := fmt.Sprintf("the cluster uses data format %d, but that machine's cleatd supports only %d", newerFormat, state.Format)
	if err == nil || !strings.Contains(status.Convert(err).Message(), text) {
		t.Errorf("an older version joined: %v", err)
	}

	o := Options{Config: *members[2].d.config(), Level: members[2].d.level, Logger: members[2].d.log}
	if err := members[2].shutdown(); err != nil {
		t.Fatal(err)
	}
	back, err := Open(t.Context(), o)
	if err == nil {
		_ = back.Close()
	}
	if text = fmt.Sprintf("the cluster has format %d, this version reads up to %d", newerFormat, state.Format); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), text) {
		t.Errorf("an older version on newer data: %v", err)
	}
}

// The stream stays at the follower while leadership is transferred, and while
// the leader stops.
func TestLeaseKeepAlive_AcrossLeaderChange(t *testing.T) {
	members := leaderFirst(t)
	old, next, third := members[0], members[1], members[2]
	lease, err := third.client.Grant(testContext(t), 6)
	if err != nil {
		t.Fatal(err)
	}
	stream, err := pb.NewLeaseClient(third.grpcConn()).LeaseKeepAlive(testContext(t))
	if err != nil {
		t.Fatal(err)
	}
	keep := func() {
		t.Helper()
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(lease.ID)}); err != nil {
			t.Fatal(err)
		}
		if r, err := stream.Recv(); err != nil || r.TTL != 6 {
			t.Fatalf("kept alive: %v, %v", r, err)
		}
	}
	keep()
	if _, err := old.client.MoveLeader(testContext(t), next.d.dir.MemberID()); err != nil {
		t.Fatal(err)
	}
	keep()

	ctx, stop := context.WithCancel(testContext(t))
	defer stop()
	kept, err := third.client.KeepAlive(ctx, lease.ID)
	if err != nil {
		t.Fatal(err)
	}
	if r := <-kept; r == nil {
		t.Fatal("not kept alive")
	}
	if err := next.shutdown(); err != nil {
		t.Fatal(err)
	}
	for range 5 { // for longer than its TTL of six seconds
		if r, open := <-kept; !open || r.TTL != 6 {
			t.Fatalf("without its leader: %v", r)
		}
	}
}

// A leader that was paused for longer than the TTL finds all leases expired when
// it resumes. It may propose that before it learns of the new leader, which
// receives the proposal.
func TestLeaseExpiry_NotByAFormerLeader(t *testing.T) {
	members := leaderFirst(t)
	old, next := members[0], members[1]
	granted, err := next.client.Grant(testContext(t), 600)
	if err != nil {
		t.Fatal(err)
	}
	leases := func() []lease.Ref {
		t.Helper()
		if err := next.member().node.AwaitReadIndex(testContext(t)); err != nil {
			t.Fatal(err)
		}
		l, known := next.member().machine.Leases().Lookup(int64(granted.ID))
		if !known {
			return nil
		}
		return []lease.Ref{l.Ref()}
	}
	refs, term := leases(), old.member().node.Status().Term
	if _, err := old.client.MoveLeader(testContext(t), next.d.dir.MemberID()); err != nil {
		t.Fatal(err)
	}
	if err := old.member().proposeExpiry(testContext(t), term, refs); err != nil {
		t.Fatal(err)
	}
	if len(leases()) != 1 {
		t.Fatal("a lease of 600 seconds ended by the clock of a deposed leader")
	}
	if err := old.member().proposeExpiry(testContext(t), next.member().node.Status().Term, refs); err != nil {
		t.Fatal(err)
	}
	if len(leases()) != 0 {
		t.Error("the leader's command did not end the lease")
	}
}

// Followers forward lease requests to the leader.
func TestLease_AtAFollower(t *testing.T) {
	members := startThree(t)
	c := members[2].client
	l, err := c.Grant(testContext(t), 100)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Put(testContext(t), "k", "v", clientv3.WithLease(l.ID)); err != nil {
		t.Fatal(err)
	}
	if r, err := c.KeepAliveOnce(testContext(t), l.ID); err != nil || r.TTL != 100 {
		t.Errorf("keep alive: %v, %v", r, err)
	}
	if r, err := c.TimeToLive(testContext(t), l.ID, clientv3.WithAttachedKeys()); err != nil || r.TTL < 30 || len(r.Keys) != 1 {
		t.Errorf("time to live: %v, %v", r, err)
	}
	if _, err := c.Revoke(testContext(t), l.ID); err != nil {
		t.Fatal(err)
	}
	if r, err := c.Get(testContext(t), "k"); err != nil || len(r.Kvs) != 0 {
		t.Errorf("its key: %v, %v", r, err)
	}
	short, err := c.Grant(testContext(t), 2)
	if err != nil {
		t.Fatal(err)
	}
	watched := c.Watch(testContext(t), "k")
	if _, err := c.Put(testContext(t), "k", "v", clientv3.WithLease(short.ID)); err != nil {
		t.Fatal(err)
	}
	for want := range 2 {
		select {
		case w := <-watched:
			if len(w.Events) != 1 || int(w.Events[0].Type) != want {
				t.Fatalf("event %d: %+v", want, w)
			}
		case <-time.After(testTimeout):
			t.Fatal("nothing seen")
		}
	}
}
