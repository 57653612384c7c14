// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/cleatd/cleat/client"
)

const (
	ledgerPrefix  = "app/ledger/"
	counterPrefix = ledgerPrefix + "counter/"
	ringPrefix    = ledgerPrefix + "ring/"

	kubernetesCounter = "/registry/configmaps/default/counter"
)

// The ways into the cluster, by which the clients are named.
const viaLogin, viaOutsideCA, viaAgent, viaSite = "login", "outside CA", "agent", "second site"

// clients are the applications. None is restarted, whatever happens to the cluster.
type clients struct {
	direct     []*clientv3.Client // those that have the members' addresses
	site       *clientv3.Client   // of the second site
	writers    map[string]*tally
	watched    map[string]*atomic.Int64 // the revision of each watcher's last event
	kubernetes tally
	active     []string // the figures of the summary that rise while the cluster is healthy

	// restoring is held for reading while a client writes and judges the result, and for writing while
	// a restore or a recovery takes writes back. So no such step begins in the old cluster and continues
	// in the new.
	restoring sync.RWMutex
	restores  atomic.Int64

	token atomic.Int64 // of a recent holder of the lock; unlike app/fence, no restore takes it back

	undisturbed atomic.Bool // no request may fail, and no watch may be closed
}

// startClients starts a writer, a lock holder and a watcher on each way into the cluster.
func (l *life) startClients() {
	l.logApplicationIn()
	bundle, err := client.Load(l.path("home", "app", "cleat", "contexts", "prod"))
	l.must(err)
	corp := l.outsideTLS(l.corp.Client(l.t, "app-corp", oneYear).Pair())
	ways := map[string]*clientv3.Client{
		viaLogin:     l.connect(bundle.TLS(), l.addresses(clientPort)...),
		viaOutsideCA: l.connect(corp, l.addresses(clientPort)...),
		viaAgent:     l.connect(nil, "unix://"+l.agent.socket()),
	}
	l.clients.direct = []*clientv3.Client{ways[viaLogin], ways[viaOutsideCA]}
	l.clients.writers, l.clients.watched = map[string]*tally{}, map[string]*atomic.Int64{}
	for name, c := range ways {
		l.startWriter(name, c)
		l.startLockHolder(name, c)
		l.startWatcher(name, c)
	}
	l.clients.site = l.connect(corp, l.site.host+clientPort)
	l.startWatcher(viaSite, l.clients.site)
	l.startBulkWriter(ways[viaLogin])
}

func (l *life) outsideTLS(certificate *tls.Certificate) *tls.Config {
	roots := x509.NewCertPool()
	roots.AddCert(l.corp.Certificate)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{*certificate}}
}

// connect returns a client that reconnects soon. gRPC's own backoff grows to two minutes.
func (l *life) connect(config *tls.Config, endpoints ...string) *clientv3.Client {
	retry := backoff.Config{BaseDelay: time.Second, Multiplier: 1, MaxDelay: time.Second}
	c, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, TLS: config, Logger: zap.NewNop(),
		DialOptions: []grpc.DialOption{
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: requestTimeout}),
		},
	})
	l.must(err)
	l.t.Cleanup(func() { _ = c.Close() }) // it reports the cancellation of the test's context
	return c
}

// expectProgress returns a function that counts a success, of which a healthy cluster has more and more.
func (l *life) expectProgress(figure string) (succeeded func()) {
	l.clients.active = append(l.clients.active, figure)
	return func() { l.count(figure, 1) }
}

func (l *life) awaitClients() {
	before := l.counted()
	l.await("all clients are served", func() error {
		now := l.counted()
		for _, figure := range l.clients.active {
			if now[figure] == before[figure] {
				return fmt.Errorf("no more %s", figure)
			}
		}
		return nil
	})
}

// awaitWatchers waits until each has received an event after a revision.
func (l *life) awaitWatchers(revision int64, names ...string) {
	for _, name := range names {
		l.await("watcher "+name+" has a new event", func() error {
			last := l.clients.watched[name].Load()
			return require(last > revision, "its last one has revision %d, want more than %d", last, revision)
		})
	}
}

// forbidDisruptions makes each failure of a client a broken rule, until its result is called.
func (l *life) forbidDisruptions() (allow func()) {
	l.clients.undisturbed.Store(true)
	return func() { l.clients.undisturbed.Store(false) }
}

// disrupted reports whether a client has failed, which most events allow.
func (l *life) disrupted(who string, err error) bool {
	if l.clients.undisturbed.Load() {
		l.violated(who+", whom the event must not affect", err)
	}
	return err != nil
}

// startWriter increments a counter, if it has the last value that the writer knows of. It can
// have another one only after a write with an unknown outcome.
func (l *life) startWriter(name string, c *clientv3.Client) {
	known, key := new(tally), counterPrefix+name
	l.clients.writers[name] = known
	acknowledged, uncertain := l.expectProgress("writes acknowledged: "+name), false
	l.repeat(400*time.Millisecond, func(ctx context.Context) {
		l.clients.restoring.RLock()
		defer l.clients.restoring.RUnlock()
		last := known.last()
		next := strconv.FormatInt(last.count+1, 10)
		slot := fmt.Sprint(ringPrefix, name, "/", (last.count+1)%ringSize)
		response, err := c.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", last.revision)).
			Then(clientv3.OpPut(key, next), clientv3.OpPut(slot, next)).Else(clientv3.OpGet(key)).Commit()
		switch {
		case l.disrupted("writer "+name, err):
			l.count("writes with an unknown outcome", 1)
		case response.Succeeded:
			l.violated("writer "+name, known.observe(last.count+1, response.Header.Revision))
			acknowledged()
		default:
			found := append(response.Responses[0].GetResponseRange().GetKvs(), nil)[0] // nil if the key is lost
			l.violated("writer "+name, known.observe(number(found), found.GetModRevision()))
			l.violated("writer "+name, require(uncertain, "%w: count %s was sent twice", errInvented, next))
		}
		uncertain = err != nil
	})
}

// number returns the value of a key as a number, and 0 for a missing key or any other value.
func number(kv *mvccpb.KeyValue) int64 {
	n, _ := strconv.ParseInt(string(kv.GetValue()), 10, 64)
	return n
}

// startBulkWriter overwrites a few large values, so that members flush and compact their stores,
// truncate their logs and write new bases, which the small writes would not cause in hours.
func (l *life) startBulkWriter(c *clientv3.Client) {
	const size, keys = 64 << 10, 16
	n := 0
	l.repeat(250*time.Millisecond, func(ctx context.Context) {
		n++
		_, err := c.Put(ctx, fmt.Sprint("app/bulk/", n%keys), string(randomBytes(size)))
		if !l.disrupted("writer of large values", err) {
			l.count("KiB of large values", size>>10)
		}
	})
}

// startLockHolder takes turns at one lock, and writes twice in each under the guard of its key.
func (l *life) startLockHolder(name string, c *clientv3.Client) {
	completed := l.expectProgress("turns at the lock: " + name)
	l.repeat(2*time.Second, func(ctx context.Context) {
		restores, earlier := l.clients.restores.Load(), l.clients.token.Load()
		session, err := concurrency.NewSession(c, concurrency.WithTTL(5), concurrency.WithContext(ctx))
		if l.disrupted("lock holder "+name, err) {
			return
		}
		defer session.Close() // which releases the lock
		lock := concurrency.NewMutex(session, "app/lock")
		if l.disrupted("lock holder "+name, lock.Lock(ctx)) {
			return
		}
		l.clients.restoring.RLock() // only now, because a Lock that fails waits for the cluster to return
		defer l.clients.restoring.RUnlock()
		if l.clients.restores.Load() != restores {
			return // the restore may have brought back the key of an earlier holder
		}
		held, err := c.Get(ctx, lock.Key())
		if l.disrupted("lock holder "+name, err) || len(held.Kvs) == 0 {
			return
		}
		token := held.Kvs[0].CreateRevision
		l.violated("lock holder "+name, checkToken(token, earlier))
		l.clients.token.Store(token)
		for _, first := range []bool{true, false} {
			put := clientv3.OpPut("app/fence", strconv.FormatInt(token, 10), clientv3.WithPrevKV())
			response, err := c.Txn(ctx).If(lock.IsOwner()).Then(put).Commit()
			if l.disrupted("lock holder "+name, err) || !response.Succeeded {
				return
			}
			before := number(response.Responses[0].GetResponsePut().GetPrevKv())
			l.violated("lock holder "+name, checkFence(token, before, first))
		}
		completed()
	})
}

// startWatcher follows the counters as a cache does: it reads them only at its start and after
// a compaction, and otherwise resumes its watch at the next revision.
func (l *life) startWatcher(name string, c *clientv3.Client) {
	counted, last := l.expectProgress("events watched: "+name), new(atomic.Int64)
	l.clients.watched[name] = last
	l.background.Go(func() {
		pace := time.NewTicker(time.Second)
		defer pace.Stop()
		at, mustRead := new(cursor), true
		for ; l.t.Context().Err() == nil; <-pace.C {
			if mustRead {
				read := readCounters(l.t.Context(), c)
				if read == nil {
					continue
				}
				l.violated("watcher "+name, at.replace(read))
			}
			compacted, err := watchCounters(l.t.Context(), c, at, func() {
				last.Store(at.revision)
				counted()
			})
			l.violated("watcher "+name, err)
			l.disrupted("watcher "+name, fmt.Errorf("its watch is closed at revision %d", at.revision))
			if compacted {
				l.count("watches canceled by a compaction", 1)
			}
			mustRead = compacted
		}
	})
}

// readCounters returns nil if the read fails.
func readCounters(ctx context.Context, c *clientv3.Client) *cursor {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	response, err := c.Get(ctx, counterPrefix, clientv3.WithPrefix())
	if err != nil {
		return nil
	}
	at := &cursor{revision: response.Header.Revision, counts: map[string]int64{}}
	for _, kv := range response.Kvs {
		at.counts[string(kv.Key)] = number(kv)
	}
	return at
}

// watchCounters advances the cursor until the watch is closed. Its error is a broken rule.
func watchCounters(ctx context.Context, c *clientv3.Client, at *cursor, received func()) (compacted bool, err error) {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	for response := range c.Watch(ctx, counterPrefix, clientv3.WithPrefix(), clientv3.WithRev(at.revision+1)) {
		if response.CompactRevision != 0 {
			return true, require(response.CompactRevision > at.revision,
				"canceled at revision %d by a compaction up to %d", at.revision, response.CompactRevision)
		}
		for _, e := range response.Events {
			if err := at.advance(string(e.Kv.Key), number(e.Kv), e.Kv.ModRevision); err != nil {
				return false, err
			}
			received()
		}
	}
	return false, nil
}

// lastRevision returns the highest revision among the known writes for which a claim holds.
func (c *clients) lastRevision(holds func(write) bool) int64 {
	revision := c.kubernetes.lastWhere(holds).revision
	for _, known := range c.writers {
		revision = max(revision, known.lastWhere(holds).revision)
	}
	return revision
}

// rewind tells the writers which writes a restore or a recovery has kept. None of them writes while
// keep runs, which returns the revision of the last one.
func (l *life) rewind(keep func() int64) {
	c := &l.clients
	c.restoring.Lock()
	defer c.restoring.Unlock()
	revision := keep()
	c.restores.Add(1)
	lost := c.kubernetes.rewind(revision)
	for _, known := range c.writers {
		lost += known.rewind(revision)
	}
	l.count("writes that restores and recoveries took back", lost)
}

// lastCount returns the revision at which a machine has the last write of any counter.
func (m *machine) lastCount() (revision int64) {
	for _, prefix := range []string{counterPrefix, kubernetesCounter} {
		m.life.awaitRequest(m.name+" serves the counters", func(ctx context.Context) error {
			response, err := m.read(ctx, prefix)
			for _, kv := range response.GetKvs() {
				revision = max(revision, kv.ModRevision)
			}
			return err
		})
	}
	return revision
}

// audit checks that a machine has all known writes up to a revision, and no forbidden one. It
// waits for the second site to reach them; any other must have them in its first response.
func (l *life) audit(m *machine, upTo int64) {
	want, newest := map[string]int64{}, int64(0)
	for name, known := range l.clients.writers {
		last := known.lastWhere(func(w write) bool { return w.revision <= upTo })
		want[name], newest = last.count, max(newest, last.revision)
	}
	var response *etcdserverpb.RangeResponse
	l.awaitRequest(m.name+" serves the ledger", func(ctx context.Context) (err error) {
		if m != l.site {
			response, err = m.read(ctx, ledgerPrefix)
			return err
		}
		// At the socket, the site would also serve the incomplete data of a load.
		read, err := l.clients.site.Get(ctx, ledgerPrefix, clientv3.WithPrefix())
		response = (*etcdserverpb.RangeResponse)(read)
		reached := response.GetHeader().GetRevision()
		return errors.Join(err, require(reached >= newest, "it is at revision %d of %d", reached, newest))
	})
	for name, atLeast := range want {
		slots, counter := map[int64]int64{}, int64(0)
		for _, kv := range response.Kvs {
			if slot, found := strings.CutPrefix(string(kv.Key), ringPrefix+name+"/"); found {
				n, err := strconv.ParseInt(slot, 10, 64)
				l.must(err)
				slots[n] = number(kv)
			} else if string(kv.Key) == counterPrefix+name {
				counter = number(kv)
			}
		}
		l.violated(fmt.Sprintf("writer %s on %s", name, m.name), checkRing(slots, counter, atLeast))
	}
	for _, key := range []string{intrudersKey, protectedKey} {
		l.violated(m.name, require(len(l.values(m, key)) == 0, "a forbidden write has created %s", key))
	}
}

func prefixRange(prefix string) *etcdserverpb.RangeRequest {
	return &etcdserverpb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix))}
}
