// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/state"
)

// Once the revocation of a certificate is acknowledged, no write or linearizable read that
// begins with it succeeds, and it gets no event that was committed after the revocation.
// Refusing handshakes and closing connections does not ensure that: a member that lags has
// not heard of the revocation, and one that applies it closes the connection a moment later.
// Two rules do. The end of a CA rotation counts as the revocation of the old CA's certificates.
//
// No response leaves unless the certificate is verified after the response was read. The
// state makes a revocation visible no later than the entries after it, so a response that
// reflects any of those entries is dropped. A linearizable read reflects all that was
// acknowledged before it began, and an event reflects its own entry.
//
// A write takes effect at the leader, so its command carries the version of the revocations
// that it was verified against, and is refused if the log has a newer one before it. A
// proposal returns only when this member has applied its entry, which follows every revocation
// that was acknowledged before the request began. So the member now verifies the certificate
// against all of those, and proposes the command again without a version. With one, a member
// whose round trip is longer than the time between two revocations would be refused forever.
// For a command that carries no version, a read index takes the place of the first proposal.
//
// Revocations from before state.MinFormat have not changed the version, and the caller may
// have been verified before this member applied them. So the certificate is verified again
// before the first proposal, when this member has reached that format and has applied them all.
//
// Serializable reads and lease renewals rely on the member's own state, so a member that lags
// serves them until it has applied the revocation.

// errRevoked is Unavailable, like the closed connection that follows it. A write may have
// been executed if the revocation came while it was in flight.
var errRevoked = reason.Error(codes.Unavailable, reason.NotServing, "cleat: the client certificate was revoked")

// verifier checks client certificates against the revocations in this member's state.
type verifier struct {
	machine *state.Machine
	load    func() error // Config.LoadRevocations; may be nil

	loading sync.Mutex                        // lets one request load for all
	loaded  atomic.Pointer[state.Revocations] // written under loading
}

// verify returns the current revocations, or errRevoked if they include the certificate. It
// returns nil for a caller without a certificate.
func (v *verifier) verify(c *admission.Certificate) (*state.Revocations, error) {
	if c == nil {
		return nil, nil
	}
	current := v.machine.Revocations()
	if c.Verified.Load() == current {
		return current, nil
	}
	if err := v.ensureLoaded(current); err != nil {
		return nil, err
	}
	if c.Revoked() {
		return nil, errRevoked
	}
	c.Verified.Store(current)
	return current, nil
}

// ensureLoaded returns once Certificate.Revoked knows at least these revocations.
func (v *verifier) ensureLoaded(wanted *state.Revocations) error {
	if v.load == nil || v.loaded.Load() == wanted {
		return nil
	}
	v.loading.Lock()
	defer v.loading.Unlock()
	newest := v.machine.Revocations()
	if loaded := v.loaded.Load(); loaded == wanted || loaded == newest {
		return nil
	}
	if err := v.load(); err != nil {
		return err
	}
	v.loaded.Store(newest)
	return nil
}

// checkCertificate returns errRevoked if this member's state has the revocation of the
// caller's certificate.
func (c *caller) checkCertificate() error {
	_, err := c.authorizer.verifier.verify(c.Certificate)
	return err
}

// proposeVerified proposes a command unless the revocation of its caller's certificate was
// acknowledged before the call began. This member must have reached state.MinFormat.
func (r *replica) proposeVerified(ctx context.Context, c call, command []byte) (state.Reply, error) {
	if err := c.checkCertificate(); err != nil {
		return state.Reply{}, err
	}
	if c.Certificate == nil || state.SafeFromRevocations(command) {
		reply, err := r.agree(ctx, c, command)
		if !errors.Is(err, state.ErrRevocationsChanged) {
			return reply, err
		}
	} else if err := r.sync(ctx, c.start); err != nil {
		return state.Reply{}, err
	}
	if err := c.checkCertificate(); err != nil {
		return state.Reply{}, err
	}
	return r.agree(ctx, c, state.WithoutRevocations(command))
}
