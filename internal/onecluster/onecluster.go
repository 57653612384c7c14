// SPDX-License-Identifier: Apache-2.0

// Package onecluster keeps a context or an agent from spreading its writes over several
// clusters. Clusters that were restored or recovered from one have the same CA, so TLS
// accepts them all.
//
// A client remembers the ID of its cluster, and accepts members with that ID at no cost.
// Another ID makes it survey all endpoints, and count the clusters that have a leader:
//
//	none      accept the member, which may still serve serializable reads
//	one       remember it, and accept only its members
//	several   refuse all members, until a survey finds only one
//
// A [Pin] keeps one long-running command with its cluster.
package onecluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/rpcerror"
)

// The file in the bundle is a cache. It has the ID of the client's cluster, or unknown, and
// then those of clusters that had no leader.
const (
	fileName = "cluster"
	unknown  = "unknown"
)

const (
	surveyTimeout = 5 * time.Second
	// After the first response, a survey waits this long for endpoints that may be down.
	// Without the file, no second cluster has been seen, and the bundle may be read-only.
	grace, firstGrace = time.Second, 100 * time.Millisecond
	// reuse is how long the result of a survey also serves other handshakes.
	reuse = time.Second
)

// Bundle is a client.Bundle.
type Bundle interface {
	Dir() string
	Endpoints() []string
	TLS() *tls.Config
}

// Guard checks the members that one client connects to. It is safe for concurrent use.
type Guard struct {
	bundle  Bundle
	options []grpc.DialOption

	turn     chan struct{}       // full during a survey; guards the fields below
	writable map[string][]string // endpoints by cluster
	at       time.Time
}

// NewGuard returns a guard whose surveys dial with the options.
func NewGuard(b Bundle, options ...grpc.DialOption) *Guard {
	return &Guard{bundle: b, options: options, turn: make(chan struct{}, 1)}
}

// SplitError has the endpoints of several clusters that can write, by cluster.
type SplitError map[string][]string

func (e SplitError) Error() string {
	var all []string
	for _, id := range slices.Sorted(maps.Keys(e)) {
		all = append(all, fmt.Sprintf("cluster %s at %s", id, strings.Join(slices.Sorted(slices.Values(e[id])), " ")))
	}
	return "the endpoints belong to different clusters that each accept writes (" + strings.Join(all, "; ") +
		"): run cleatctl status on their machines, which says how to make them one"
}

// Check decides whether to use the member that has shown a verified certificate. The error
// is a SplitError if no member may be used.
func (g *Guard) Check(ctx context.Context, leaf *x509.Certificate) error {
	id, known := clusterOf(leaf), g.read()
	if id == "" || slices.Index(known, id) == 0 || len(g.bundle.Endpoints()) < 2 {
		return nil
	}
	if len(known) > 0 && !slices.Contains(known, id) {
		g.write(unknown) // a command may exit before the survey is done, and the next one must repeat it
	}
	writable, err := g.survey(ctx)
	if err == nil && len(writable) == 1 && writable[id] == nil {
		return fmt.Errorf("its cluster %s has no leader, and other endpoints belong to one that has", id)
	}
	return err
}

// Survey returns a SplitError if several clusters can write.
func (g *Guard) Survey(ctx context.Context) error {
	if len(g.bundle.Endpoints()) < 2 {
		return nil
	}
	_, err := g.survey(ctx)
	return err
}

func (g *Guard) survey(ctx context.Context) (writable map[string][]string, err error) {
	select {
	case g.turn <- struct{}{}:
		defer func() { <-g.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if time.Since(g.at) >= reuse {
		writable, leaderless := g.askAll(ctx)
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		g.writable, g.at = writable, time.Now()
		if ids := slices.Collect(maps.Keys(writable)); len(ids) == 1 {
			g.write(append(ids, leaderless...)...)
		} else if len(ids) > 1 {
			g.write(unknown)
		}
	}
	if len(g.writable) > 1 {
		return nil, SplitError(g.writable)
	}
	return g.writable, nil
}

func (g *Guard) askAll(ctx context.Context) (writable map[string][]string, leaderless []string) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	wait := grace
	if len(g.read()) == 0 {
		wait = firstGrace
	}
	writable = map[string][]string{}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for _, endpoint := range g.bundle.Endpoints() {
		calls.Go(func() {
			id, hasLeader := g.ask(ctx, endpoint)
			if id == "" {
				return
			}
			time.AfterFunc(wait, cancel)
			mu.Lock()
			defer mu.Unlock()
			if hasLeader {
				writable[id] = append(writable[id], endpoint)
			} else {
				leaderless = append(leaderless, id)
			}
		})
	}
	calls.Wait()
	slices.Sort(leaderless)
	return writable, slices.DeleteFunc(slices.Compact(leaderless), func(id string) bool { return writable[id] != nil })
}

// ask returns "" if no member responds. A member checks for a leader before it checks
// permissions, so a refusal shows that it has one. One that takes no clients closes the
// connection after the handshake, and counts as having none.
func (g *Guard) ask(ctx context.Context, endpoint string) (cluster string, hasLeader bool) {
	var shown atomic.Pointer[x509.Certificate]
	security := certificate.CheckServer(credentials.NewTLS(g.bundle.TLS()), func(leaf *x509.Certificate) error {
		shown.Store(leaf)
		return nil
	})
	options := append(slices.Clone(g.options), grpc.WithTransportCredentials(security))
	conn, err := grpc.NewClient("passthrough:///"+strings.TrimPrefix(endpoint, "https://"), options...)
	if err != nil {
		return "", false
	}
	defer conn.Close()
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	_, err = pb.NewClusterClient(conn).MemberList(ctx, new(pb.MemberListRequest))
	leaf := shown.Load()
	if leaf == nil || ctx.Err() != nil {
		return "", false
	}
	return clusterOf(leaf), !rpcerror.Unserved(err)
}

// clusterOf reads spiffe://CLUSTER/member/ID. It returns "" for a proxy.
func clusterOf(leaf *x509.Certificate) string {
	if len(leaf.URIs) != 1 || !strings.HasPrefix(leaf.URIs[0].Path, "/member/") {
		return ""
	}
	return leaf.URIs[0].Host
}

func (g *Guard) read() []string {
	text, _ := os.ReadFile(filepath.Join(g.bundle.Dir(), fileName)) // without it, the client surveys
	return strings.Fields(string(text))
}

// write may run in several processes at once. A failure only causes another survey.
func (g *Guard) write(ids ...string) {
	if slices.Equal(g.read(), ids) {
		return
	}
	f, err := durable.Create(filepath.Join(g.bundle.Dir(), fileName))
	if err != nil {
		return
	}
	if _, err := fmt.Fprintln(f, strings.Join(ids, " ")); err != nil {
		_ = f.Discard()
		return
	}
	_ = f.Commit()
}
