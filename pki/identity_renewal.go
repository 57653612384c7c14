// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// maxTimer bounds a timer: timers stop while a machine sleeps, and do not notice that the
// clock was set.
const maxTimer = time.Minute

// Run renews this member's certificate, and keeps its cluster keys, its copy of the
// CA and the audit log up to date, until ctx is done. It is called once and returns
// nil.
//
// A failed renewal is retried with increasing delays. When a tenth of the
// certificate's life is left, the member renews without the ledger, and records the
// certificate when there is a quorum again: without certificates there would never
// be one.
func (a *Authority) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { a.runPending(ctx, a.own.recordPending, a.recordIdentity, "certificate not recorded; retrying") })
	wg.Go(func() { _ = a.audit.Run(ctx) }) // never fails
	wg.Go(func() { a.followCA(ctx) })
	wg.Go(func() { a.keys.Run(ctx) })
	wg.Go(func() {
		a.runPending(ctx, a.own.confirmPending, a.confirmCA, "CA change not confirmed to the cluster; retrying")
	})
	for waitUntil(ctx, a.own.renewalChanged, a.own.nextRenewal) && a.own.renewWithRetries(ctx) {
	}
	return nil
}

// nextRenewal returns when the certificate is due. One that is not valid yet was issued
// before the clock was set back, and is due at once.
func (r *renewer) nextRenewal() time.Time {
	if id := r.identity.Load(); !id.rejected && time.Now().Before(id.certificate.Leaf.NotBefore) {
		r.renewNow()
	}
	return r.identity.Load().renewAt
}

// waitUntil returns true when the moment has come, and false when ctx is done. It
// evaluates moment again at least every minute, and when moved is signaled.
func waitUntil(ctx context.Context, moved <-chan struct{}, moment func() time.Time) bool {
	for ctx.Err() == nil {
		left := time.Until(moment())
		if left <= 0 {
			return true
		}
		select {
		case <-ctx.Done():
		case <-moved:
		case <-time.After(min(left, maxTimer)):
		}
	}
	return false
}

// renewWithRetries returns false if ctx is done first.
func (r *renewer) renewWithRetries(ctx context.Context) bool {
	leaf := r.identity.Load().certificate.Leaf
	lifetime := leaf.NotAfter.Sub(issuedAt(leaf))
	delays := certificate.RenewalDelays(lifetime)
	deadline := leaf.NotAfter.Add(-lifetime / 10) // afterwards it renews without the ledger
	for {
		tried := r.trust.ca()
		err := r.renewBefore(ctx, deadline, lifetime)
		if err != nil && ctx.Err() == nil && !time.Now().Before(deadline) {
			r.log.Warn("renewing the certificate without the ledger; recording it later", "err", err)
			err = r.renewUnrecorded(ctx)
		}
		if err == nil {
			r.metrics.renewals.WithLabelValues("ok").Inc()
			r.logEvent("certificate renewed")
			r.auditEvent(audit.Renew, "certificate renewed", "")
			return true
		}
		if ctx.Err() != nil {
			return false
		}
		r.metrics.renewals.WithLabelValues("failed").Inc()
		delay := delays.Next()
		if tried.checkExpiry() != nil { // the last certificate was short, and so are its delays
			delay = max(delay, min(r.options.Load().ttl/10, maxRetry))
		}
		retry := time.Now().Add(delay/2 + rand.N(delay))
		if time.Now().Before(deadline) && retry.After(deadline) { // the retry could come after the expiry
			retry = deadline
		}
		level := slog.LevelWarn
		if !time.Now().Before(leaf.NotAfter) {
			level = slog.LevelError // nobody can connect to this member
		}
		r.log.Log(ctx, level, "certificate renewal failed", "err", err, "not_after", leaf.NotAfter, "retry_at", retry)
		if !waitUntil(ctx, r.renewalChanged, func() time.Time {
			if !r.trust.ca().intermediate.Equal(tried.intermediate) {
				return time.Time{} // the CA that had expired may have been replaced
			}
			return retry
		}) {
			return false
		}
	}
}

// renewBefore renews the certificate and records it, but gives up at the deadline: a
// call to the ledger can take longer than a short certificate lives. If other
// members reject the current certificate, it does not try the ledger.
func (r *renewer) renewBefore(ctx context.Context, deadline time.Time, life time.Duration) error {
	if r.identity.Load().rejected {
		return r.renewUnrecorded(ctx)
	}
	if least := time.Now().Add(life / 100); deadline.Before(least) {
		deadline = least
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	return r.renew(ctx)
}

// renew makes a new key and certificate for this member, which the next handshakes
// use. Only one goroutine may call it.
func (r *renewer) renew(ctx context.Context) error { return r.renewWith(ctx, r.trust.ca()) }

// renewUnrecorded renews without the ledger. Run records the certificate later.
func (r *renewer) renewUnrecorded(ctx context.Context) error {
	if err := r.renewWith(ctx, r.trust.ca().withoutLedger()); err != nil {
		return err
	}
	r.recordPending.send()
	return nil
}

func (r *renewer) renewWith(ctx context.Context, i *issuer) error {
	t := r.options.Load()
	key, chain, err := r.create(ctx, i, t)
	if err != nil {
		return err
	}
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	if r.options.Load() != t {
		return nil // a reload made another one meanwhile
	}
	if err := r.save(key, chain); err != nil {
		return err
	}
	r.use(newIdentity(key, chain))
	return nil
}

// identityOptions are the configurable parts of this member's certificate.
type identityOptions struct {
	hosts []string // checked, without duplicates
	ttl   time.Duration
}

// Reload reads this member's key and certificate from the file again and uses them.
// If they are not valid it changes nothing, and the error says what is wrong.
func (a *Authority) Reload() error {
	t := a.own.options.Load()
	install, err := a.PrepareReload(t.hosts, t.ttl)
	if err != nil {
		return err
	}
	install()
	return nil
}

// PrepareReload is Reload with other hosts or another TTL, for which it makes a new
// certificate. The caller must call install, which cannot fail and makes the next
// handshakes use the result; renewals wait for it. On an error nothing has changed;
// it is ErrName or ErrTTL for bad options.
func (a *Authority) PrepareReload(hosts []string, ttl time.Duration) (install func(), err error) {
	return a.own.prepareReload(hosts, ttl)
}

func (r *renewer) prepareReload(hosts []string, ttl time.Duration) (install func(), err error) {
	next := &identityOptions{}
	next.hosts, err = memberHosts(r.config.Name, hosts)
	if err != nil {
		return nil, err
	}
	next.ttl, err = profile.CheckTTL(ttl, DefaultMemberTTL)
	if err != nil {
		return nil, fmt.Errorf("members: %w", err)
	}
	r.saveMu.Lock()
	defer func() {
		if err != nil {
			r.saveMu.Unlock()
		}
	}()
	now := r.options.Load()
	id, err := r.load()
	if locked := r.trust.ca().locked; err != nil && locked != nil { // the start could not replace it
		return nil, fmt.Errorf("this member's certificate must be replaced: %w: %w", err, locked)
	}
	if err != nil {
		return nil, fmt.Errorf("reload %s: %w", r.path(), err)
	}
	what := "certificate reloaded"
	changed := now.ttl != next.ttl || !slices.Equal(now.hosts, next.hosts)
	if changed {
		what = "certificate created"
		id, err = r.createUnrecorded(next)
		if err != nil {
			return nil, err
		}
	}
	return func() {
		defer r.saveMu.Unlock()
		if changed {
			r.options.Store(next)
			r.recordPending.send()
		}
		if id.certificate.Leaf.Equal(r.identity.Load().certificate.Leaf) {
			return
		}
		r.use(id)
		r.renewalChanged.send()
		r.logEvent(what)
		r.auditEvent(audit.Renew, what, "by a reload")
	}, nil
}

// createUnrecorded makes and saves an identity without the ledger. The caller holds
// saveMu.
func (r *renewer) createUnrecorded(t *identityOptions) (*identity, error) {
	key, chain, err := r.create(context.Background(), r.trust.ca().withoutLedger(), t) // does not block without the ledger
	if err != nil {
		return nil, err
	}
	return newIdentity(key, chain), r.save(key, chain)
}

const (
	minRetry = time.Second
	maxRetry = time.Minute
)

// signal wakes a goroutine. It has capacity 1, so that pending signals coalesce.
type signal chan struct{}

func (s signal) send() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// runPending runs task after each signal and retries it until it succeeds. It
// returns when ctx is done.
func (a *Authority) runPending(ctx context.Context, pending signal, task func(context.Context) error, warning string) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-pending:
		}
		delays := backoff.Delay{Min: minRetry, Max: maxRetry}
		for {
			err := task(ctx)
			if err == nil {
				break
			}
			delay := delays.Next()
			if ctx.Err() == nil {
				a.log.Warn(warning, "err", err, "retry_in", delay)
			}
			retry := time.Now().Add(delay)
			if !waitUntil(ctx, nil, func() time.Time { return retry }) {
				return
			}
		}
	}
}

// recordIdentity applies the cluster's current CA, and records the certificate in use if
// the index of members' certificates lacks it. Older versions did not write that index.
func (a *Authority) recordIdentity(ctx context.Context) error {
	if err := a.refreshCA(ctx); err != nil {
		return err
	}
	leaf := a.own.identity.Load().certificate.Leaf
	known, err := a.config.Ledger.Get(ctx, stepdb.MemberCertificatesBucket, []byte(leaf.SerialNumber.String()))
	if err != nil || known != nil {
		return err
	}
	err = a.ca().database(ctx).StoreCertificateChain(profileProvisioner{Peer}, leaf)
	if err == nil {
		a.own.logEvent("certificate recorded")
	}
	return err
}

// renewIfRevoked replaces this member's certificate if it was revoked. The member
// itself may stay: an administrator who wants it gone removes it.
func (r *renewer) renewIfRevoked() {
	if r.trust.revoked.Has(r.identity.Load().certificate.Leaf.SerialNumber) {
		r.renewNow()
	}
}

// renewNow makes Run renew at once and without the ledger: other members reject this
// member's certificate, so it may not reach them.
func (r *renewer) renewNow() {
	id := r.identity.Load()
	now := *id
	now.renewAt, now.rejected = time.Now(), true
	if !r.identity.CompareAndSwap(id, &now) {
		return // it was replaced meanwhile
	}
	r.renewalChanged.send()
}

// rejectionInterval limits how often rejections cause a renewal. A removed member
// would renew endlessly otherwise.
const rejectionInterval = time.Minute

// CertificateRejected is called when another member rejects this member's
// certificate. It may have been revoked while this member was away, which this
// member cannot learn without a connection. The certificate is replaced, at most
// once a minute.
func (a *Authority) CertificateRejected() { a.own.noteRejection() }

func (r *renewer) noteRejection() {
	last, now := r.rejectedAt.Load(), time.Now().UnixNano()
	if time.Duration(now-last).Abs() > rejectionInterval && r.rejectedAt.CompareAndSwap(last, now) {
		r.log.Info("other members reject this member's certificate; replacing it")
		r.renewNow()
	}
}
