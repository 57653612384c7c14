// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// request is what an operator asks a restore for, and what rule 5 expects of it.
type request struct {
	source string
	at     string // "": the latest state

	*history     // that the operator wants
	from, to int // the result has between these numbers of its changes
}

func (s *site) latest() request {
	h := s.lastPromised()
	if h == nil {
		s.t.Fatal("the event needs a backup")
	}
	return request{source: s.target(), history: h, from: h.promised, to: len(h.changes)}
}

// earlier returns the request for the last mark or snapshot.
func (s *site) earlier(kind string) request {
	m := s.moment
	if strings.HasPrefix(kind, "snapshot") {
		m = s.snapshot
	}
	if m == nil {
		s.t.Fatal("the event needs a mark or a snapshot")
	}
	r := request{source: s.target(), history: m.history, from: m.length, to: m.length}
	switch kind {
	case "time":
		r.at = m.time.UTC().Format(time.RFC3339Nano)
	case "revision": // users have no revision, so any state until the next write has this one
		r.at, r.from = fmt.Sprint(m.revision), m.upTo(m.revision)
		for r.to < len(m.changes) && m.changes[r.to].revision == 0 {
			r.to++
		}
	case "snapshot":
		r.source = m.file
	case "snapshot-at":
		r.source, r.at = m.file, fmt.Sprint(m.revision)
	default:
		s.t.Fatalf("%q is not a kind of restore", kind)
	}
	return r
}

// restored is the state of a new cluster.
type restored struct {
	changes  []change
	revision int64

	skipsHistories bool // it does not continue the latest one
}

// maxRevision is the highest with the 14 digits that Lua's cjson prints.
const maxRevision = 1e14 - 1

// restoreOn restores on a stopped machine, starts it, and checks rules 5 to 7. Its disk is
// that of original, or empty if that is nil.
func (s *site) restoreOn(m, original *machine, r request) restored {
	s.restores++
	r = s.runRestore(m, r)
	m.launch()
	items, revision := m.items()
	n := r.match(items, r.to)
	if n < r.from {
		s.t.Errorf("rule 5: the restore on machine %s has %v, but cluster %s had %v to %v", m, items, r.cluster, r.items(r.from), r.items(r.to))
	}
	if revision <= s.highest || revision > maxRevision {
		s.t.Errorf("rule 6: the restore on machine %s has revision %d, and clients have seen %d", m, revision, s.highest)
	}
	s.eventually("a valid certificate works on machine "+m.label, func() error { return m.readAs(s.valid[0]) })
	s.checkRevoked(m, slices.DeleteFunc(slices.Clone(s.revoked), func(r *revocation) bool {
		stored, isMember := s.current().stored[original]
		return !r.archived && (!isMember || stored < r.changes)
	}))
	return restored{slices.Clone(r.changes[:max(n, 0)]), revision, r.history != s.current()}
}

var (
	listedName = regexp.MustCompile(`(?m)^  (cleat-([0-9a-f]{16})-\S+): `)
	sourceName = regexp.MustCompile(`cleat-([0-9a-f]{16})-`)
	advisedAt  = regexp.MustCompile(`(?:--at|can be restored is revision) (\d+)`)
)

// runRestore runs the documented command. Where rule 5 allows a refusal, it follows the
// message as a person would. It returns the request that has succeeded.
func (s *site) runRestore(m *machine, r request) request {
	isOwn := identityOf(m.dataDir()).Cluster == r.cluster
	for {
		args := []string{"restore", r.source, "--config", m.writeSettings(), "--identity", s.path("identity.txt"), "--cluster-key", s.path("cluster.key"), "--discard", "--json"}
		if r.at != "" {
			args = append(args, "--at", r.at)
		}
		output, err := m.command("cleatd", args...)
		if err == nil {
			return s.allowNewer(r, output)
		}
		advice, listed := advisedAt.FindStringSubmatch(err.Error()), listedBackup(err.Error(), r.cluster)
		switch {
		case r.mistyped && r.at == "" && advice != nil:
			r.at, r.from = advice[1], r.upTo(r.lastWrite(r.from))
			s.note("the restore on machine %s advises revision %s", m, r.at)
		case r.source == s.target() && listed != "":
			if isOwn && !r.mistyped && !s.branched {
				s.t.Errorf("rule 5: the data directory names cluster %s, but the restore refuses: %v", r.cluster, err)
			}
			r.source = filepath.Join(s.target(), listed)
		default:
			s.t.Fatalf("rule 5: the restore of cluster %s from %s at %q fails: %v", r.cluster, r.source, r.at, err)
		}
	}
}

// lastWrite returns the revision of the last write among the first n changes.
func (h *history) lastWrite(n int) int64 {
	for _, c := range slices.Backward(h.changes[:n]) {
		if c.revision != 0 {
			return c.revision
		}
	}
	return 0
}

// listedBackup returns the first backup of a cluster that a refusal lists, or "".
func listedBackup(message, cluster string) string {
	for _, match := range listedName.FindAllStringSubmatch(message, -1) {
		if match[2] == cluster {
			return match[1]
		}
	}
	return ""
}

// allowNewer changes a request for the latest state if the restore has found a backup of
// a later history of production, which status has not reported yet.
func (s *site) allowNewer(r request, output string) request {
	var result struct{ File string }
	s.must(json.Unmarshal([]byte(output), &result))
	source := sourceName.FindStringSubmatch(result.File)
	for _, h := range s.histories[slices.Index(s.histories, r.history)+1:] {
		if r.at == "" && source != nil && source[1] == h.cluster {
			r.history, r.from, r.to = h, h.inherited, len(h.changes)
		}
	}
	return r
}

// checkRevoked checks rule 7 on a member that has applied all that it has.
func (s *site) checkRevoked(m *machine, revoked []*revocation) {
	for _, r := range revoked {
		if !m.rejects(r.dir) {
			s.t.Errorf("rule 7: the revoked %s works on machine %s", filepath.Base(r.dir), m)
		}
	}
}

// rejects reports whether a member refuses a certificate, and is not only slow.
func (m *machine) rejects(dir string) bool {
	var err error
	testprocess.Eventually(m.fleet.t, "machine "+m.label+" responds", func() error {
		if err = m.readAs(dir); status.Code(err) == codes.DeadlineExceeded {
			return err
		}
		return nil
	})
	return err != nil
}

// readAs reads a key on the client port, with the certificate in a directory.
func (m *machine) readAs(dir string) error {
	f, base := m.fleet, filepath.Join(dir, filepath.Base(dir))
	pair, err := tls.LoadX509KeyPair(base+".crt", base+".key")
	f.must(err)
	root, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	f.must(err)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(root)
	conn, err := grpc.NewClient("passthrough:///"+m.host+clientPort, grpc.WithTransportCredentials(credentials.NewTLS(config)), grpc.WithNoProxy())
	f.must(err)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(f.t.Context(), patience)
	defer cancel()
	_, err = etcdserverpb.NewKVClient(conn).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte("key"), Serializable: true})
	return err
}
