// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testprocess"
)

var (
	corruptions = flag.Int("corruptions", 2, "how often to corrupt a file of one of three members under load")
	repairMB    = flag.Int("repair-mb", 0, "megabytes of data with which to measure a repair; 0 skips that")
)

// repairFlags make the scrub continuous, at its normal rate.
var repairFlags = []string{"--hash-interval=1s", "--repairs-per-day=1000"}

// faults are the files that the test corrupts. It deletes a directory.
var faults = []struct{ name, pattern string }{
	{"table", "state/*.sst"},
	{"blob file", "state/*.blob"},
	{"manifest", "state/MANIFEST-*"},
	{"log segment", "raft/wal/*.wal"},
	{"vote", "raft/stable.db"},
	{"snapshot metadata", "raft/labels/*"},
	{"missing log", "raft"},
}

// TestRepair_NeedsNoOperator corrupts a random file of a random member under load. Corruption
// of dead bytes, or of a file that is compacted away, needs no repair.
func TestRepair_NeedsNoOperator(t *testing.T) {
	rng, c := newRand(t), startWith(t, [3]string{}, repairFlags, (*cluster).truncateLog)
	var reads atomic.Int64
	w, stop := c.startClients(func(w *workload, ctx context.Context, client *clientv3.Client, id int) {
		reads.Add(w.writeAndRead(ctx, t, client, id))
	})
	defer stop()
	var longest time.Duration
	repairs, tried := map[string]int{}, map[string]int{}
	for n := 0; n < *corruptions && !t.Failed(); n++ {
		w.awaitWrites(t, time.Now(), 50)
		began, leader := time.Now(), c.awaitHealthy()
		v := c.newVictim(rng.IntN(3))
		bystander, leave := c.writeThrough((v.index + 1 + rng.IntN(2)) % 3)
		kind, what := v.corruptAtRandom(rng)
		delay, kill := time.Duration(rng.Int64N(int64(time.Second)))>>rng.IntN(6), rng.IntN(3) == 0
		t.Logf("corruption %d: m%d (leader: %v), %s", n+1, v.index+1, v.index == leader, what)
		tried[kind]++
		if v.awaitVerdict() {
			repairs[kind]++
			if kill {
				<-time.After(delay)
				t.Logf("    killed %v into the repair", delay)
				c.members[v.index].Kill()
			}
			v.awaitRepaired()
		}
		pause := bystander.awaitWrites(t, began, 5)
		leave()
		longest = max(longest, pause)
		t.Logf("    repaired: %v, after %v and %d restarts; a client of another member paused for %v", c.ids[v.index] != v.id,
			time.Since(began).Round(time.Millisecond), v.restarts, pause.Round(time.Millisecond))
	}
	c.awaitHealthy()
	stop()
	w.checkAcked(c)
	total := 0
	for _, d := range faults {
		total += repairs[d.name]
		t.Logf("%s: %d corruptions, %d repairs", d.name, tried[d.name], repairs[d.name])
	}
	t.Logf("%d corruptions, %d repairs; %d writes acknowledged, %d with unknown outcome; %d reads checked; longest write pause at another member %v",
		*corruptions, total, len(w.acked), len(w.failures), reads.Load(), longest.Round(time.Millisecond))
	if total < *corruptions/10 {
		t.Error("too few corruptions led to a repair for the test to mean anything")
	}
}

// finding matches the log line of the scrub, or the error of a read such as a compaction's.
var finding = regexp.MustCompile(`(?m)^(cleatd:|.*level=ERROR).*corrupt.*`)

// TestRepair_Times measures a repair without clients, whose reads would find the corruption first.
func TestRepair_Times(t *testing.T) {
	if *repairMB == 0 {
		t.Skip("needs -repair-mb")
	}
	rng, c := newRand(t), startWith(t, [3]string{}, []string{"--hash-interval=0"}, func(*cluster) {})
	loadKeys(t, c.clients[0], *repairMB*1e6 / *valueBytes)
	v := c.newVictim((c.awaitHealthy() + 1) % 3)
	v.limit = time.Hour
	c.members[v.index].Shutdown(t) // which flushes
	what := ""
	for what == "" {
		what = flipBit(t, rng, v.path(faults[rng.IntN(2)].pattern))
	}
	// The first pass begins after hash-interval. A comparison would read the data too, but only
	// the leader begins one.
	c.members[v.index].Flags = append(c.members[v.index].Flags, repairFlags[0])
	c.members[v.index].Start(t)
	began := time.Now()
	v.await("the corruption is detected", func() bool { return finding.MatchString(v.output()) })
	detected := time.Now()
	v.awaitRepaired()
	t.Log(finding.FindString(v.output()))
	t.Logf("%d MB, %s: detected %v after the start of the member, a voter again %v later", *repairMB, what,
		detected.Sub(began).Round(time.Millisecond), time.Since(detected).Round(time.Millisecond))
	compareHashes(t, c.clients[(v.index+1)%3], c.clients[v.index])
}

// truncateLog recovers the sole member, which otherwise keeps its whole log until that is large.
// Every later member then gets a checkpoint, and so has all kinds of files.
func (c *cluster) truncateLog() {
	c.t.Helper()
	for n := range 8 {
		c.put(0, fmt.Sprint("large/", n), string(value{id: uint64(n), size: 8 << 10}.bytes()))
	}
	c.members[0].Shutdown(c.t)
	if output, err := runCleatd(c.t, c.members[0], append([]string{"recover", "--force-new-cluster"}, c.members[0].Flags...)...); err != nil {
		c.t.Fatalf("%v: %s", err, output)
	}
	c.members[0].Start(c.t)
}

// writeThrough starts a client of one member. The others send requests to all members in turn,
// and so wait for the corrupt one too.
func (c *cluster) writeThrough(i int) (w *workload, stop func()) {
	w = newWorkload()
	ctx, cancel := context.WithCancel(c.t.Context())
	go func() {
		for ; ctx.Err() == nil; <-time.After(20 * time.Millisecond) {
			w.put(ctx, c.clients[i], 0, "bystander", "x")
		}
	}()
	return w, cancel
}

// writeAndRead puts new keys, some of them large enough for blob files. After each it reads that
// key or an earlier one, from any member. It is throttled, so that a pass of the scrub stays short.
func (w *workload) writeAndRead(ctx context.Context, t *testing.T, client *clientv3.Client, id int) (reads int64) {
	rng := rand.New(rand.NewPCG(*seed, uint64(id)))
	for n := 0; ctx.Err() == nil; n++ {
		v := value{id: rng.Uint64(), size: 16}
		if n%32 == 0 {
			v.size = 4 << 10
		}
		w.put(ctx, client, id, writerKey(id, n), string(v.bytes()))
		key := writerKey(id, n-rng.IntN(2)*rng.IntN(n+1))
		w.mu.Lock()
		want, acked := w.acked[key]
		w.mu.Unlock()
		short, cancel := context.WithTimeout(ctx, 10*time.Second)
		r, err := client.Get(short, key)
		cancel()
		if err == nil && acked {
			reads++
			if len(r.Kvs) != 1 || string(r.Kvs[0].Value) != want {
				t.Errorf("member %x: %s was acknowledged as %q and is %v", r.Header.MemberId, key, want, r.Kvs)
			}
		}
		<-time.After(50 * time.Millisecond)
	}
	return reads
}

// victim is a member from its corruption to its repair.
type victim struct {
	*cluster
	index    int
	id       uint64 // before the repair
	limit    time.Duration
	restarts int
	logs     string // of its processes that have exited
}

func (c *cluster) newVictim(i int) *victim {
	return &victim{cluster: c, index: i, id: c.ids[i], limit: testprocess.Timeout}
}

func (v *victim) path(name string) string {
	return filepath.Join(v.members[v.index].DataDir(), name)
}

func (v *victim) output() string { return v.logs + v.members[v.index].Log() }

// relaunch starts the member again, and keeps the log of the process that has exited.
func (v *victim) relaunch() {
	v.logs = v.output()
	v.members[v.index].Launch(v.t)
}

// corruptAtRandom corrupts the member while it runs, or after a stop or a kill.
func (v *victim) corruptAtRandom(rng *rand.Rand) (kind, what string) {
	own := rand.New(rand.NewPCG(rng.Uint64(), 0)) // the files differ between runs with one seed
	when := []string{"running", "stopped", "killed"}[own.IntN(3)]
	switch when {
	case "stopped":
		v.members[v.index].Shutdown(v.t)
	case "killed":
		v.members[v.index].Kill()
	}
	for what == "" {
		d := faults[own.IntN(len(faults))]
		kind = d.name
		if d.pattern != "raft" {
			what = flipBit(v.t, own, v.path(d.pattern))
		} else if os.RemoveAll(v.path(d.pattern)) == nil { // it fails if the member creates a file
			what = "raft/ deleted"
		}
	}
	if when != "running" {
		v.relaunch()
	}
	return kind, when + ", " + what
}

// flipBit flips a bit in one of the files, or returns "" if it has hit none. It skips zeros,
// because most of a log segment or of the vote's file is unused.
func flipBit(t *testing.T, rng *rand.Rand, pattern string) (what string) {
	paths, _ := filepath.Glob(pattern) // the pattern is valid
	if len(paths) == 0 {
		return ""
	}
	f, err := os.OpenFile(paths[rng.IntN(len(paths))], os.O_RDWR, 0)
	if err != nil { // the member has deleted it
		return ""
	}
	defer f.Close()
	info, err := f.Stat()
	for b, tries := []byte{0}, 0; err == nil && info.Size() > 0 && tries < 100_000; tries++ {
		at := rng.Int64N(info.Size())
		if _, gone := f.ReadAt(b, at); gone == nil && b[0] != 0 {
			b[0] ^= 1 << rng.IntN(8)
			if _, err = f.WriteAt(b, at); err == nil {
				return fmt.Sprintf("byte %d of %d in %s", at, info.Size(), filepath.Base(f.Name()))
			}
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return ""
}

// await polls done, and meanwhile restarts members as the systemd unit does.
func (v *victim) await(what string, done func() bool) {
	v.t.Helper()
	for deadline := time.Now().Add(v.limit); !done(); <-time.After(20 * time.Millisecond) {
		for i, m := range v.members {
			if !m.HasExited() {
				continue
			}
			// The unit allows five starts in two minutes, and the test may have used two.
			if code := m.Wait(); code != 1 && code != -1 || i != v.index || v.restarts == 3 {
				v.t.Fatalf("m%d exited with code %d after %d restarts", i+1, code, v.restarts)
			}
			v.restarts++
			v.relaunch()
		}
		if time.Now().After(deadline) {
			v.t.Fatalf("timeout until %s; the corrupt member is m%d", what, v.index+1)
		}
	}
}

// awaitVerdict reports whether a repair has begun. Otherwise a whole pass of the scrub has
// found nothing.
func (v *victim) awaitVerdict() (repairs bool) {
	v.t.Helper()
	identity, _ := os.ReadFile(v.path("member.json")) // it is missing during a join
	last, passes, polls := float64(time.Now().UnixNano())/1e9, 0, 0
	v.await("a repair begins or the scrub passes", func() bool {
		_, err := os.Stat(v.path("repair"))
		now, _ := os.ReadFile(v.path("member.json"))
		repairs = err == nil || string(now) != string(identity)
		if repairs {
			return true
		}
		polls++
		if polls%10 != 0 {
			return false
		}
		m := v.scrape()
		if end := m["cleat_scrub_last_pass_timestamp_seconds"]; end > last {
			last, passes = end, passes+1
		}
		return passes >= 2 && len(m) > 0 && m["cleat_scrub_corrupt_files"] == 0 // the first may have begun too early
	})
	return repairs
}

// awaitRepaired waits until the member's successor votes.
func (v *victim) awaitRepaired() {
	v.t.Helper()
	other := v.clients[(v.index+1)%3]
	v.await("the successor votes", func() bool {
		ctx, cancel := context.WithTimeout(v.t.Context(), time.Second)
		defer cancel()
		r, err := other.MemberList(ctx)
		for i := 0; err == nil && len(r.Members) == 3 && i < 3; i++ {
			if m := r.Members[i]; m.Name == fmt.Sprint("m", v.index+1) && !m.IsLearner {
				v.ids[v.index] = m.ID
			}
		}
		return v.ids[v.index] != v.id
	})
	v.await("the cluster is healthy", func() bool {
		_, err := v.members.Leader(v.t.Context())
		return err == nil
	})
}

// scrape returns the member's metrics without labels, or none if it does not respond.
func (v *victim) scrape() map[string]float64 {
	r, err := (&http.Client{Timeout: time.Second}).Get("http://" + v.metrics[v.index] + "/metrics")
	if err != nil {
		return nil
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if err != nil {
		return nil
	}
	metrics := map[string]float64{}
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) == 2 {
			metrics[fields[0]], _ = strconv.ParseFloat(fields[1], 64) // the format has only numbers
		}
	}
	return metrics
}
