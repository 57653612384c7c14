// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/daemon/agent/proxy"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/reason"
)

// identity is a user of the cluster as which programs of this machine may act.
type identity struct {
	agent    *Agent
	user     string
	bundle   *client.Bundle
	upstream *upstream
	renewal  atomic.Pointer[string] // why the last renewal has failed; nil: it has not
	stalled  chan struct{}          // full while a check of the member is due
	cached   prometheus.Counter     // reads that needed no member

	patience    patience
	lacksQuorum atomic.Bool // the last check has found no member with a quorum
	handedOver  atomic.Bool // it has found that a second site has taken over

	stop    context.CancelFunc
	writers sync.WaitGroup // of the bundle's files; stop ends them
	tasks   sync.WaitGroup

	mu      sync.Mutex
	proxies map[string]*service // by namespace; under mu; nil after close
}

// service is a proxy with the listener that hands it connections.
type service struct {
	*proxy.Proxy
	conns *accept.Handoff
}

var errClosed = errors.New("agent: it is stopping")

func (a *Agent) addIdentity(b *client.Bundle) (*identity, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.identities == nil {
		return nil, errClosed
	}
	up, err := newUpstream(b, a.metrics.dials.WithLabelValues(userOf(b)))
	if err != nil {
		return nil, err
	}
	i := &identity{
		agent: a, user: userOf(b), bundle: b, upstream: up, stalled: make(chan struct{}, 1), patience: defaultPatience,
		cached: a.metrics.cached.WithLabelValues(userOf(b)), proxies: map[string]*service{},
	}
	ctx, stop := context.WithCancel(a.lifetime)
	i.stop = stop
	i.writers.Go(func() { _ = b.Keep(ctx, i.reportRenewal) }) // it returns nil
	i.writers.Go(func() { i.followCluster(ctx) })
	a.metrics.expires(b)
	a.identities[i.user] = i
	return i, nil
}

// close returns when all requests have finished, or soon after ctx.
func (i *identity) close(ctx context.Context) {
	i.stop()
	i.mu.Lock()
	proxies := i.proxies
	i.proxies = nil
	i.mu.Unlock()
	var draining sync.WaitGroup
	for _, p := range proxies {
		draining.Go(func() { p.Close(ctx) })
	}
	draining.Wait()
	_ = i.upstream.Close() // it has no requests any more
	i.writers.Wait()
	i.tasks.Wait()
}

// removeFiles deletes the key first, and durably: the rest is harmless without it.
func (i *identity) removeFiles() error {
	i.stop()
	i.writers.Wait() // a renewal would store the key again
	if err := durable.Remove(i.bundle.Files().Key); err != nil {
		return err
	}
	return os.RemoveAll(i.bundle.Dir())
}

// proxy returns the service for a namespace, nil after close.
func (i *identity) proxy(namespace string) *service {
	i.mu.Lock()
	defer i.mu.Unlock()
	if s := i.proxies[namespace]; s != nil || i.proxies == nil {
		return s
	}
	s := &service{
		Proxy: proxy.New(router{i.upstream, i.agent.admin}, proxy.Options{
			Namespace: namespace, OnStall: i.stall, OnCachedRead: i.cached.Inc, Answered: &i.agent.responded,
			Budget: i.agent.budget, Logger: i.agent.log, User: i.user,
		}),
		conns: accept.NewHandoff("agent"),
	}
	i.proxies[namespace] = s
	i.tasks.Go(func() { _ = s.Serve(s.conns) }) // it returns when the identity is closed
	return s
}

func (i *identity) reportRenewal(b *client.Bundle, err error) {
	if err != nil {
		text := err.Error()
		i.renewal.Store(&text)
		i.agent.log.Warn("cannot renew the certificate", "user", i.user, "expires", b.Certificate().NotAfter, "cause", err)
		return
	}
	if err := i.useNewCertificate(); err != nil {
		i.agent.log.Warn("cannot connect with the new certificate", "user", i.user, "cause", err)
	}
	i.agent.log.Info("certificate renewed", "user", i.user, "expires", b.Certificate().NotAfter)
}

// noteCluster stores the cluster's ID, which a restore or a recovery changes.
func (a *Agent) noteCluster(u *upstream) {
	m, _ := u.current()
	if m.Cluster == a.rules.now.Load().Cluster || m.Cluster == "" {
		return
	}
	if err := a.rules.change(func(s state) state { s.Cluster = m.Cluster; return s }); err != nil {
		a.log.Warn("cannot store the cluster's ID", "cause", err)
	}
}

// useNewCertificate follows a renewal or another login.
func (i *identity) useNewCertificate() error {
	i.renewal.Store(nil)
	i.agent.metrics.expires(i.bundle)
	return i.upstream.replace()
}

func (i *identity) status() UserStatus {
	leaf := i.bundle.Certificate()
	s := UserStatus{
		Name: i.user, Endpoints: i.bundle.Endpoints(),
		NotBefore: leaf.NotBefore, NotAfter: leaf.NotAfter, Serial: leaf.SerialNumber.String(),
	}
	s.Member, s.Connected = i.upstream.current()
	problem, typed := i.upstream.problem()
	if problem == "" && i.lacksQuorum.Load() {
		problem, typed = "no member that the agent reaches has a quorum", reason.NotServing
	}
	if problem == "" && i.handedOver.Load() {
		problem, typed = "the cluster has handed over to another one", reason.HandedOver
	}
	s.Problem = problem
	s.ProblemReason = string(typed)
	if why := i.renewal.Load(); why != nil {
		s.Renewal = *why
	}
	return s
}
