// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/s3server"
	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testprocess"
)

var (
	backupEvery = flag.Duration("backup-every", time.Second, "continuous-backup-every of the cluster that is destroyed; cleatd's default is 10s")
	countFor    = flag.Duration("count-requests", 0, "how long to count the requests to its bucket, under load and again while idle")
)

// Three members are destroyed under load at the worst moment, during the upload of a piece.
// Before that, uploads have failed, and the leader was killed.
func TestDisaster_OneCommandRestoresFromAnEncryptedBucket(t *testing.T) {
	const place = "s3://" + s3server.Bucket + "/cleat"
	identity := testage.NewIdentity()
	identityFile := filepath.Join(t.TempDir(), "identity.txt")
	check(t, os.WriteFile(identityFile, []byte(identity.String()+"\n"), 0o600))
	b, successor, temporary := startBucket(t), newMember(t), testprocess.TempDir(t)
	t.Setenv("TMPDIR", temporary)

	b.interrupt(baseName)
	d := &disaster{bucket: b, acknowledged: map[string]acknowledgement{}}
	d.cluster = startWith(t, [3]string{}, append([]string{
		"--continuous-backup-to=" + place, "--continuous-backup-every=" + backupEvery.String(), "--backup-recipients=" + identity.Recipient().String(),
	}, b.flags...), func(c *cluster) { d.prepare(c.t, c.clients[0]) })
	stop := d.startWriters()
	d.surviveInterruptions()
	b.interrupt(pieceName)
	d.surviveInterruptions()
	if *countFor > 0 {
		d.countRequests("under load")
		stop()
		<-time.After(5 * *backupEvery) // until all members have seen the last piece
		d.countRequests("while idle")
		stop = d.startWriters()
	}
	leader := d.awaitHealthy()
	d.members[leader].Kill()
	d.awaitBackup((leader + 1) % 3)
	d.members[leader].Start(t)
	d.awaitHealthy()
	promised := d.awaitBackup(leader)
	d.destroy()
	stop()

	output, err := runCleatd(t, successor, append([]string{"restore", place, "--identity", identityFile}, b.flags...)...)
	t.Log(output)
	if err != nil {
		t.Fatalf("cleatd restore: %v", err)
	}
	if left, _ := filepath.Glob(filepath.Join(successor.DataDir(), "*.tmp")); len(left) > 0 {
		t.Errorf("the restore has left %q", left)
	}
	successor.Start(t)
	client := successor.Client(t)
	defer client.Close()
	d.checkKeys(client, promised)
	d.checkLeaseAndUser(client)
	b.checkEncrypted(identity, identityFile)
	refuseMarkersBelow(t, temporary)
	refuseMarkersBelow(t, filepath.Dir(t.TempDir())) // MinIO's storage, with incomplete uploads
}

// disaster is a cluster with a continuous backup. Each of its revisions creates one key.
type disaster struct {
	*cluster
	bucket *bucket
	lease  clientv3.LeaseID // of leasedKey

	mu           sync.Mutex
	sent         int                        // under mu
	acknowledged map[string]acknowledgement // under mu; by key
	newest       acknowledgement            // under mu
}

type acknowledgement struct {
	revision int64
	at       time.Time
}

const leasedKey = keyMarker + "leased"

func valueAt(key string) string { return valueMarker + " of " + key }

func (d *disaster) prepare(t *testing.T, client *clientv3.Client) {
	ctx := withTimeout(t)
	lease, err := client.Grant(ctx, leaseTTL)
	check(t, err)
	d.lease = lease.ID
	check(t, d.put(ctx, client, leasedKey, clientv3.WithLease(d.lease)))
	_, err = client.UserAddWithOptions(ctx, userMarker, "", &clientv3.UserAddOptions{NoPassword: true})
	check(t, err)
}

func (d *disaster) put(ctx context.Context, client *clientv3.Client, key string, options ...clientv3.OpOption) error {
	r, err := client.Put(ctx, key, valueAt(key), options...)
	if err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	a := acknowledgement{r.Header.Revision, time.Now()}
	d.acknowledged[key] = a
	if a.revision > d.newest.revision {
		d.newest = a
	}
	return nil
}

// startWriters puts up to 50 keys a second through each member.
func (d *disaster) startWriters() (stop func()) {
	ctx, cancel := context.WithCancel(d.t.Context())
	var writers sync.WaitGroup
	for _, client := range d.clients {
		writers.Go(func() {
			for tick := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-tick {
				d.mu.Lock()
				d.sent++
				key := fmt.Sprint(keyMarker, d.sent)
				d.mu.Unlock()
				_ = d.put(ctx, client, key) // its outcome is unknown then
			}
		})
	}
	stop = func() { cancel(); writers.Wait() }
	d.t.Cleanup(stop)
	return stop
}

func (d *disaster) status(member int) (*admin.ContinuousBackup, error) {
	s, err := admin.NewAdminClient(d.clients[member].ActiveConnection()).Status(withTimeout(d.t), &admin.StatusRequest{})
	return s.GetBackups().GetContinuous(), err
}

// surviveInterruptions lets uploads through again once a member has given up on one.
func (d *disaster) surviveInterruptions() {
	d.t.Helper()
	testprocess.Eventually(d.t, "a member reports the failed uploads", func() error {
		for i := range d.members {
			if s, _ := d.status(i); s.GetFailure() != "" && d.bucket.hasInterrupted() {
				return nil
			}
		}
		return errors.New("none does")
	})
	d.bucket.interrupt("")
	d.awaitBackup(0)
}

// awaitBackup waits until a member lists a write as restorable that is not acknowledged yet.
// It returns the highest revision that its list or its status names.
func (d *disaster) awaitBackup(member int) (promised int64) {
	d.t.Helper()
	d.mu.Lock()
	want := d.newest.revision + 1
	d.mu.Unlock()
	testprocess.Eventually(d.t, fmt.Sprint("revision ", want, " can be restored"), func() error {
		s, err := d.status(member)
		promised = s.GetRevision()
		if promised < want {
			return errors.Join(fmt.Errorf("the status is %v", s), err)
		}
		list, err := admin.NewBackupClient(d.clients[member].ActiveConnection()).List(withTimeout(d.t), &admin.ListBackupsRequest{})
		ranges := list.GetRanges()
		if len(ranges) != 1 || ranges[0].GetBroken() || !ranges[0].GetEncrypted() || ranges[0].GetLastRevision() < promised {
			return errors.Join(fmt.Errorf("the ranges are %v, want one up to revision %d", ranges, promised), err)
		}
		promised = ranges[0].GetLastRevision()
		return nil
	})
	return promised
}

func (d *disaster) countRequests(when string) {
	d.bucket.takeRequests()
	<-time.After(*countFor)
	requests := d.bucket.takeRequests()
	for kind := range requests {
		requests[kind] = requests[kind] * int(24*time.Hour / *countFor)
	}
	d.t.Logf("requests a day %s, estimated from %v: %v", when, *countFor, requests)
}

// destroy kills all members during the next upload of a piece, and deletes their directories.
func (d *disaster) destroy() {
	d.bucket.interrupt(pieceName)
	testprocess.Eventually(d.t, "a piece is uploaded", func() error {
		if !d.bucket.hasInterrupted() {
			return errors.New("none is")
		}
		return nil
	})
	d.members.Kill(d.t)
	for _, m := range d.members {
		check(d.t, os.RemoveAll(m.Dir))
	}
}

// checkKeys fails unless the keys are those of all revisions up to one, and at least up to the promised one.
func (d *disaster) checkKeys(client *clientv3.Client, promised int64) {
	t := d.t
	r, err := client.Get(withTimeout(t), "", clientv3.WithFromKey(), clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortAscend))
	check(t, err)
	last, restored := int64(1), map[string]int64{}
	for _, kv := range r.Kvs {
		last++
		if kv.ModRevision != last || string(kv.Value) != valueAt(string(kv.Key)) {
			t.Fatalf("revision %d is missing or wrong: the next key is %v", last, kv)
		}
		restored[string(kv.Key)] = last
	}
	firstLost, lost := d.newest.at, 0
	for key, a := range d.acknowledged {
		want := a.revision
		if a.revision > last {
			want, lost = 0, lost+1
			if a.at.Before(firstLost) {
				firstLost = a.at
			}
		}
		if restored[key] != want {
			t.Fatalf("%s was acknowledged with revision %d, and has %d in a restore up to %d", key, a.revision, restored[key], last)
		}
	}
	if last < promised {
		t.Errorf("revision %d was restored, but %d was reported as restorable", last, promised)
	}
	if highest := int64(d.sent) + 2; r.Header.Revision <= highest {
		t.Errorf("the new cluster is at revision %d, and the old one may have reached %d", r.Header.Revision, highest)
	}
	t.Logf("%d of %d acknowledged writes were lost, those of the last %.1f s", lost, len(d.acknowledged), d.newest.at.Sub(firstLost).Seconds())
}

func (d *disaster) checkLeaseAndUser(client *clientv3.Client) {
	lease, err := client.TimeToLive(withTimeout(d.t), d.lease, clientv3.WithAttachedKeys())
	if err != nil || lease.GrantedTTL != leaseTTL || len(lease.Keys) != 1 || string(lease.Keys[0]) != leasedKey {
		d.t.Errorf("the lease is %+v, %v", lease, err)
	}
	if _, err := client.UserGet(withTimeout(d.t), userMarker); err != nil {
		d.t.Errorf("user %s: %v", userMarker, err)
	}
}
