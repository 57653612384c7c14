// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// The operator revokes certificates of root beside all faults. Their holder goes on using
// them: at once at every member, and then at each member that starts. It sends requests only
// after the revocation was acknowledged, so any that has an effect breaks the rule.
const (
	ruleStaysRevoked = "a revocation holds for every later write, linearizable read and watch event"
	ruleLedger       = "a valid certificate stays accepted and listed"

	stateRevokedOutside = "a certificate of an outside CA is revoked"
	stateRevokedLagging = "a member that lags accepts the connection of a revoked certificate"
)

var revocationStates = []string{
	stateRevokedOutside, stateRevokedLagging, stateRenewedMeanwhile, stateCADropped,
}

// revokedKey is what the holder deletes. It never exists, so the model is not concerned.
var revokedKey = []byte("simulator/revoked")

// holderPatience is how long the holder waits for a member that lags.
const holderPatience = 20 * time.Second

// validUser has the certificate that nobody revokes.
const validUser = "auditor"

// revocations is what the operator remembers of certificates.
type revocations struct {
	valid        *credential // nil: none
	acknowledged []*revocation
	thefts       int      // that have begun
	ended        []*theft // by an acknowledged revocation, and not checked yet
}

// revocation is one that the cluster has acknowledged.
type revocation struct {
	credential
	outside  bool
	revision int64 // all later ones follow the revocation in the log
}

// beginRevocations gives a healthy cluster a valid certificate and revoked ones.
func (c *cluster) beginRevocations() {
	if !c.plan.uses(withRevocations) {
		return
	}
	d := newDice(c.plan.seed, 81)
	c.requireSoon(ruleLedger, func() error {
		valid, err := c.issueOwn(d, validUser)
		c.revocations.valid = &valid
		return err
	})
	c.checkLedger() // otherwise a later refusal would prove nothing
	c.requireSoon(ruleStaysRevoked, func() error { return c.revoke(d, false) })
	c.requireSoon(ruleStaysWithdrawn, func() error { return c.revokeStolen(d) })
	if c.outside != nil {
		c.requireSoon(ruleStaysRevoked, func() error { return c.revoke(d, true) })
	}
}

// revokeDuring revokes a few certificates at random times of an episode.
func (c *cluster) revokeDuring(e episode, done <-chan struct{}) {
	if !c.plan.uses(withRevocations) {
		return
	}
	d, span := newDice(c.plan.seed, uint64(host.Now())), max(e.length, c.plan.timeout)
	for range 3 {
		if !sleep(time.Duration(d.Float64()*float64(span)), done) {
			return
		}
		if d.oneIn(2) {
			_ = c.revokeStolen(d) // any fault may prevent it
			continue
		}
		_ = c.revoke(d, c.outside != nil && d.oneIn(2)) // any fault may prevent it
	}
}

// issueOwn has the cluster's CA issue a certificate, which may fail.
func (c *cluster) issueOwn(d dice, user string) (credential, error) {
	dir := c.newDir()
	_, err := c.ask(d, "cert", "issue", user, "--out", dir)
	if err != nil {
		return credential{}, err
	}
	file := filepath.Join(dir, user+".crt")
	pair, err := tls.LoadX509KeyPair(file, filepath.Join(dir, user+".key"))
	return credential{pair, file}, err
}

// revoke issues a certificate, connects with it to all members, and revokes it. Each step may fail.
func (c *cluster) revoke(d dice, outside bool) error {
	r := &revocation{outside: outside}
	var err error
	if outside {
		r.credential = c.outside.issue("root")
	} else {
		r.credential, err = c.issueOwn(d, "root")
	}
	if err != nil {
		return err
	}
	return c.withdraw(r, func() error {
		_, err := c.ask(d, "cert", "revoke", r.file)
		return err
	})
}

// withdraw connects with a certificate to all members, and uses it once end has made it invalid.
func (c *cluster) withdraw(r *revocation, end func() error) error {
	members := c.members()
	conns := make([]*grpc.ClientConn, len(members))
	for i, m := range members {
		conns[i] = m.connectWith(r.credential)
		conns[i].Connect()
	}
	time.Sleep(2 * time.Millisecond) // for the handshakes
	err := end()
	if err != nil || c.clientsFinished {
		for _, conn := range conns {
			_ = conn.Close() // it fails only if it is closed
		}
		return err
	}
	r.revision = c.newestRevision(c.home)
	c.revocations.acknowledged = append(c.revocations.acknowledged, r)
	if r.outside {
		c.reach(stateRevokedOutside)
	}
	for i, m := range members {
		go m.useRevoked(r, conns[i])
	}
	return nil
}

// useNewestRevoked is called when a member has started. It most likely lacks the last revocation.
func (m *machine) useNewestRevoked() {
	if all := m.cluster.revocations.acknowledged; len(all) > 0 {
		r := all[len(all)-1]
		m.useRevoked(r, m.connectWith(r.credential))
	}
}

// useRevoked writes, reads, watches and renews with a revoked certificate, and closes the connection.
// A successor of the cluster may lack the revocation, and has another ID.
func (m *machine) useRevoked(r *revocation, conn *grpc.ClientConn) {
	defer conn.Close()
	c, client := m.cluster, pb.NewKVClient(conn)
	ctx, cancel := context.WithTimeout(context.Background(), holderPatience)
	defer cancel()
	forbid := func(what string, h *pb.ResponseHeader) {
		if c.isHome(h.GetClusterId()) {
			c.failf(ruleStaysRevoked, "%s sends %s of revision %d to %s, which was revoked at revision %d", m, what, h.Revision, r.file, r.revision)
		}
	}
	var requests sync.WaitGroup
	defer requests.Wait()
	requests.Go(func() { _, _ = client.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: revokedKey}) }) // see checkRevokedWrites
	requests.Go(func() {
		read, _ := client.Range(ctx, &pb.RangeRequest{Key: revokedKey}) // a failure has no header
		forbid("a linearizable read", read.GetHeader())
	})
	if !r.outside {
		requests.Go(func() { m.renewRevoked(ctx, r) })
	}
	stream, err := openWatch(ctx, conn, &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}, StartRevision: r.revision + 1})
	for err == nil {
		var response *pb.WatchResponse
		response, err = stream.Recv()
		switch {
		case len(response.GetEvents()) > 0:
			forbid("an event", response.Header)
			return
		case response.GetCanceled():
			return
		case response.GetCreated():
			c.reach(stateRevokedLagging)
		}
	}
}

// checkRevokedWrites looks at the log, because a member that catches up closes the holder's
// connection before the response.
func (m *member) checkRevokedWrites(entries []raft.Entry, results [][]byte) {
	c := m.machine.cluster
	if len(c.revocations.acknowledged) == 0 {
		return
	}
	for _, e := range entries {
		for i, command := range e.Commands {
			if len(results[i]) == 0 || !bytes.Contains(command, revokedKey) { // empty: applied before a restart
				continue
			}
			_, err := state.ParseResult(results[i])
			if (err == nil || errors.Is(err, state.ErrNoResponse)) && c.isHome(m.machine.served.cluster) {
				c.failf(ruleStaysRevoked, "entry %d has a write of a revoked certificate, and %s applies it", e.Index, m.machine)
			}
		}
		results = results[len(e.Commands):]
	}
}

// checkLedger tries the first and the last certificates at each member of a healthy cluster.
func (c *cluster) checkLedger() {
	c.checkThefts()
	all := c.revocations.acknowledged
	if len(all) > 4 {
		all = slices.Concat(all[:2], all[len(all)-2:])
	}
	for _, m := range c.members() {
		for _, r := range all {
			m.useRevoked(r, m.connectWith(r.credential))
		}
		if valid := c.revocations.valid; valid != nil && !c.fleet.rotates { // a rotation may drop its CA
			c.requireSoon(ruleLedger, func() error { return m.checkValid(*valid) })
		}
	}
}

func (m *machine) checkValid(valid credential) error {
	if err := m.tryCertificate(valid); err != nil {
		return fmt.Errorf("%s refuses the certificate of %s: %w", m, validUser, err)
	}
	list, err := m.command("cert", "list", "--name", validUser)
	if !strings.Contains(list, validUser) {
		return errors.Join(fmt.Errorf("%s does not list the certificate of %s", m, validUser), err)
	}
	return nil
}

// tryCertificate returns nil if the member accepts the certificate, whatever its user may do.
func (m *machine) tryCertificate(certificate credential) error {
	conn := m.connectWith(certificate)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	_, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(healthKey)})
	if errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
		return nil
	}
	return err
}
