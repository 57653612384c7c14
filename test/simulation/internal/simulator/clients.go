// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

const (
	clientPort, peerPort, caPort = "2379", "2380", "2381"
	agentAddress                 = "127.0.0.1:2378"
)

// reconnect says how soon clients dial again.
var reconnect = grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.5, Jitter: 0.2, MaxDelay: time.Second},
	MinConnectTimeout: time.Second,
}

// connect returns a client's connection to whichever cleatd runs on the machine. No
// fault of the network affects it. At an agent the user is root.
func (m *machine) connect(user string) *grpc.ClientConn {
	security := credentials.NewTLS(m.cluster.clientTLS(user))
	dial := m.dialPort
	if m.role == agent {
		security = insecure.NewCredentials()
		dial = func(ctx context.Context, _ string) (net.Conn, error) { return m.DialLocal(ctx, agentAddress) }
		if m.cluster.plan.tuning.agentSocket == forRoot {
			dial = m.dialSocket
		}
	}
	return m.newClient(security, dial)
}

// connectWith is connect for a member and one certificate.
func (m *machine) connectWith(c credential) *grpc.ClientConn {
	config := m.cluster.clientTLS("")
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c.Certificate, nil }
	return m.newClient(credentials.NewTLS(config), m.dialPort)
}

func (m *machine) dialPort(ctx context.Context, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", m.address(clientPort))
}

func (c *cluster) clientTLS(user string) *tls.Config {
	return &tls.Config{
		InsecureSkipVerify: true, // the simulator knows who listens
		CurvePreferences:   []tls.CurveID{tls.X25519},
		GetClientCertificate: func(r *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return c.certificate(r.Context(), user)
		},
	}
}

func (m *machine) newClient(security credentials.TransportCredentials, dial func(context.Context, string) (net.Conn, error)) *grpc.ClientConn {
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(security), grpc.WithConnectParams(reconnect),
		grpc.WithContextDialer(dial), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1 << 30)), grpc.WithDisableRetry(),
		grpc.WithUnaryInterceptor(m.checkHeaders),
	}
	if m.cluster.plan.tuning.watchBuffers.smallWindows {
		options = append(options, grpc.WithStaticStreamWindowSize(64<<10), grpc.WithStaticConnWindowSize(1<<20))
	}
	conn, err := grpc.NewClient("passthrough:"+m.Name, options...)
	if err != nil {
		panic(err) // the configuration is always the same
	}
	return conn
}

// showWorkload passes on entries that the member has applied, or is about to apply if
// results is nil.
func (m *member) showWorkload(entries []raft.Entry, results [][]byte) {
	c := m.machine.cluster
	if c.workload == nil {
		c.firstCluster = m.machine.clusterID()
		c.workload = c.newWorkload(c.firstCluster)
	}
	if results != nil {
		m.noteApplied(entries)
		m.checkRevokedWrites(entries, results)
	}
	if m.machine.atSite {
		m.checkSiteRules()
	}
	if m.machine.served.cluster != c.firstCluster || c.witness != nil {
		return
	}
	if results == nil && m.machine == c.corrupted {
		m.corrupt(entries)
	}
	plain := make([]state.Entry, len(entries))
	for i, e := range entries {
		plain[i] = state.Entry{Index: e.Index, Term: e.Term, Commands: e.Commands}
	}
	c.workload.Applied(m.state, plain, results)
}

func (c *cluster) newWorkload(cluster uint64) *workload.Workload {
	config := workload.Config{Seed: c.plan.seed, Cluster: cluster, Drift: c.plan.drift, Now: host.Now, Fail: c.fail, Reach: c.reach}
	config.Focus, config.Round, config.Auth = c.plan.focus.name, c.plan.round, c.plan.uses(withAuth)
	config.Tight, config.Retention, config.Idleness = c.plan.space.tight(), c.plan.tuning.retention, c.plan.idleness
	config.EventCache, config.RecordCache = c.plan.sizes.eventCache, c.plan.sizes.recordCache
	for _, m := range c.machines {
		config.Targets = append(config.Targets, workload.Target{
			Name: m.Name, Agent: m.role == agent, Dial: m.connect, DialTenant: m.tenantDialer(),
			Interrupted: func() time.Duration { return m.interrupted },
		})
	}
	return workload.New(config)
}

func (c *cluster) finishClients() {
	c.logf("the clients finish")
	c.clientsFinished = true
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	c.workload.Finish(ctx)
	c.report.Summary = c.workload.Summary()
}

// issuance is a client's certificate, or the wait for it.
type issuance struct {
	done        chan struct{} // closed when certificate is first set
	certificate *tls.Certificate
	issued      time.Duration
	issuing     bool
}

// certificate returns a user's certificate, which the cluster issues when it first can.
// Once the CA may have changed or a wrong clock has issued it, each use has it replaced for the next one.
func (c *cluster) certificate(ctx context.Context, user string) (*tls.Certificate, error) {
	if c.outside != nil && user == outsideUser {
		issued := c.outside.issue(user)
		return &issued.Certificate, nil
	}
	i := c.certificates[user]
	if i == nil {
		i = &issuance{done: make(chan struct{})}
		c.certificates[user] = i
	}
	if !i.issuing && (i.certificate == nil || (c.fleet.rotates || !isValid(i.certificate)) && host.Now() > i.issued+3*time.Second) {
		i.issuing = true
		go c.issue(user, i)
	}
	select {
	case <-i.done:
		return i.certificate, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// isValid judges by the true clock, and with an hour to spare.
func isValid(c *tls.Certificate) bool {
	return time.Now().After(c.Leaf.NotBefore) && time.Until(c.Leaf.NotAfter) > time.Hour
}

func (c *cluster) issue(user string, i *issuance) {
	var certificate tls.Certificate
	dir := filepath.Join(host.Root, "user-"+user)
	_, err := c.administer(context.Background(), "cert", "issue", user, "--force", "--out", dir)
	if err == nil {
		certificate, err = tls.LoadX509KeyPair(filepath.Join(dir, user+".crt"), filepath.Join(dir, user+".key"))
	}
	if err == nil {
		err = os.RemoveAll(dir)
	}
	if err != nil {
		panic(fmt.Errorf("certificate of %s: %w", user, err))
	}
	if i.certificate == nil {
		close(i.done)
	}
	i.certificate, i.issued, i.issuing = &certificate, host.Now(), false
}
