// SPDX-License-Identifier: Apache-2.0

package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/certificate"
)

const (
	// maxWait bounds one wait: timers stop while a machine is suspended, and do
	// not notice that the clock was set or the bundle was replaced.
	maxWait = time.Minute

	// maxRetry is the delay after a failure that a quick retry would not cure.
	maxRetry = 10 * time.Minute

	attemptTimeout = 15 * time.Second
)

// ErrExpired means that the certificate has expired and cannot be renewed; log in
// again.
var ErrExpired = errors.New("client: the certificate has expired")

// Renew replaces the certificate, whether it is due or not, with one for a new
// private key, and stores the members' addresses. It asks one member after the other. The
// error is ErrExpired, ErrCluster, a [*Refused], or that of the network or the disk; the
// bundle is then unchanged.
func (b *Bundle) Renew(ctx context.Context) error {
	leaf := b.Certificate()
	if now := time.Now(); now.After(leaf.NotAfter) {
		return fmt.Errorf("%w: that of %q was good until %s", ErrExpired, leaf.Subject.CommonName, leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	about, err := b.info()
	if err != nil {
		return err
	}
	key, csr, err := certificate.NewRequest("")
	if err != nil {
		return err
	}
	got, address, err := b.callMembers(ctx, about, "/cleat/v1/renew", &caRequest{CSR: csr})
	if err != nil {
		return err
	}
	about.Members = got.Endpoints
	if !about.Fixed {
		about.Endpoints = reachableEndpoints(got.Endpoints, address)
	}
	// A concurrent login takes precedence over this renewal.
	if now := b.Certificate(); !now.Equal(leaf) {
		return nil
	}
	roots, err := certificate.ParsePEM([]byte(got.Roots)) // from a member that the old roots verified
	if err != nil {
		return fmt.Errorf("%w: the roots in the response: %w", ErrCluster, err)
	}
	return b.save(about, got, key, certificate.Pool(roots...))
}

func (b *Bundle) callMembers(ctx context.Context, a bundleInfo, path string, q *caRequest) (caResponse, string, error) {
	var failed []error
	for _, address := range a.caAddresses() {
		got, err := b.callMember(ctx, address, path, q)
		var refused *Refused
		if err == nil || errors.As(err, &refused) && refused.permanent() {
			return got, address, err
		}
		failed = append(failed, err)
	}
	if len(failed) == 0 {
		return caResponse{}, "", fmt.Errorf("%w: it names no CA listener", ErrBundle)
	}
	return caResponse{}, "", errors.Join(failed...)
}

func (b *Bundle) callMember(ctx context.Context, address, path string, q *caRequest) (caResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	pair, roots := b.files.refresh()
	config := memberTLS(roots)
	config.Certificates = append(config.Certificates, *pair)
	return callCA(ctx, address, path, config, q)
}

// caAddresses returns the CA listeners of the members, assuming the port of the login. The address
// of the login comes first, unless the cluster no longer reports its host: another cluster with
// the same CA, such as a restored copy, may run there by now.
func (a bundleInfo) caAddresses() []string {
	_, port, err := net.SplitHostPort(a.Door)
	if err != nil {
		return nil
	}
	var addresses []string
	for _, endpoint := range a.Endpoints {
		parsed, err := url.Parse(endpoint)
		if err != nil || parsed.Hostname() == "" {
			continue
		}
		if address := net.JoinHostPort(parsed.Hostname(), port); !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	if !a.Fixed && !slices.Contains(addresses, a.Door) {
		return append(addresses, a.Door)
	}
	return slices.Insert(slices.DeleteFunc(addresses, func(address string) bool { return address == a.Door }), 0, a.Door)
}

// Keep renews the certificate whenever it is due, until ctx is done, and retries with
// increasing delays. It calls report after each attempt, with nil on success. It
// returns nil.
func (b *Bundle) Keep(ctx context.Context, report func(*Bundle, error)) error {
	var r Renewer
	for {
		next := r.Round(ctx, []*Bundle{b}, report)
		if backoff.Sleep(ctx, time.Until(next)) != nil {
			return nil
		}
	}
}

// Renewer renews bundles when they are due and remembers when to retry. The zero
// value is ready to use; it is not safe for concurrent use.
type Renewer struct {
	failed    map[string]failedRenewal // by directory
	refreshed map[string]time.Time     // time of the next refresh, by directory
}

type failedRenewal struct {
	delays  backoff.Delay
	serial  string // of the certificate; a new certificate resets the delay
	delay   time.Duration
	retryAt time.Time
}

// Round renews the due bundles and calls report for each attempt. It also refreshes the
// others from time to time. It returns when to call it
// again, at most a minute later.
func (r *Renewer) Round(ctx context.Context, bundles []*Bundle, report func(*Bundle, error)) time.Time {
	next := time.Now().Add(maxWait)
	for _, b := range bundles {
		moment := r.renewAt(b)
		if !time.Now().Before(moment) {
			err := b.Renew(ctx)
			if ctx.Err() != nil {
				return time.Now()
			}
			r.record(b, err)
			report(b, err)
			moment = r.renewAt(b)
		} else {
			r.refresh(ctx, b, report)
		}
		if moment.Before(next) {
			next = moment
		}
	}
	return next
}

func (r *Renewer) renewAt(b *Bundle) time.Time {
	if f, failed := r.failed[b.dir]; failed && f.serial == b.Certificate().SerialNumber.String() {
		return f.retryAt
	}
	return b.RenewAt()
}

func (r *Renewer) record(b *Bundle, err error) {
	if err == nil {
		delete(r.failed, b.dir)
		return
	}
	leaf := b.Certificate()
	_, life := b.lifetime(leaf)
	f := r.failed[b.dir]
	if serial := leaf.SerialNumber.String(); f.serial != serial {
		f = failedRenewal{serial: serial, delays: certificate.RenewalDelays(life)}
	}
	f.delay = f.delays.Next()
	f.retryAt = time.Now().Add(f.delay/2 + rand.N(f.delay))
	if errors.Is(err, ErrExpired) {
		f.retryAt = time.Now().Add(maxRetry)
	}
	if r.failed == nil {
		r.failed = map[string]failedRenewal{}
	}
	r.failed[b.dir] = f
}

// refreshInterval is how often a bundle is refreshed between renewals.
const refreshInterval = time.Hour

// Refresh stores the current root certificates and the members' addresses. So a new root is
// trusted before the old one is removed, and new machines are known before the last old one is
// replaced. The error is ErrCluster if no member is trusted any more, a [*Refused], or that of the
// network or the disk.
//
// The addresses count only if they are from the cluster that has issued the certificate. A restored
// copy, or a member that was recovered by mistake, has the same CA but another cluster ID.
func (b *Bundle) Refresh(ctx context.Context) error {
	about, err := b.info()
	if err != nil {
		return err
	}
	path := b.Files().CACert
	before, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	got, _, err := b.callMembers(ctx, about, "/cleat/v1/roots", nil)
	if err != nil {
		return err
	}
	roots, err := certificate.ParsePEM([]byte(got.Roots))
	if err != nil {
		return fmt.Errorf("%w: the roots in the response: %w", ErrCluster, err)
	}
	if now, err := os.ReadFile(path); err != nil || !bytes.Equal(now, before) {
		return err // a concurrent login takes precedence
	}
	if after := certificate.Encode(roots...); !bytes.Equal(after, before) {
		err = b.replace(rootsFile, after)
	}
	return errors.Join(err, b.setEndpointsOf(got.Cluster, got.Endpoints))
}

// refresh calls Refresh if that is due. While the certificate is not
// due, it does not matter if no member responds.
func (r *Renewer) refresh(ctx context.Context, b *Bundle, report func(*Bundle, error)) {
	if time.Now().Before(r.refreshed[b.dir]) {
		return
	}
	next := refreshInterval
	if err := b.Refresh(ctx); err != nil {
		next = maxRetry
		if errors.Is(err, ErrCluster) {
			report(b, err)
		}
	}
	if r.refreshed == nil {
		r.refreshed = map[string]time.Time{}
	}
	r.refreshed[b.dir] = time.Now().Add(next)
}
