// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.opentelemetry.io/otel/trace"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/state"
)

// replica is this member's state, the consensus that changes it, and the admission that
// limits its use. Every service reads and proposes through it.
type replica struct {
	node      Node
	machine   *state.Machine
	admission *admission.Controller
	window    *admission.Window // of the proposals in flight
	encode    wire.Encoder
	deadlines *deadlines
	verifier  *verifier
	standing  *standing
	tracer    trace.Tracer // may be nil
	log       *slog.Logger

	limits   atomic.Pointer[Limits] // written by Server.SetLimits
	replayed atomic.Bool            // spares requests the node's status; see replaying
}

func newReplica(lifetime context.Context, c Config, a *admission.Controller, cores int) *replica {
	r := &replica{
		node: c.Node, machine: c.Machine, admission: a, window: admission.NewWindow(cores),
		tracer: c.Tracer, log: c.Logger,
		standing:  newStanding(c.Standing),
		verifier:  &verifier{machine: c.Machine, load: c.LoadRevocations},
		encode:    wire.NewEncoder(c.ClusterID, c.MemberID, func() uint64 { return c.Node.Status().Term }),
		deadlines: &deadlines{lifetime: lifetime, timeout: c.RequestTimeout},
	}
	r.limits.Store(&c.Limits)
	return r
}

func (r *replica) revision() int64 { return r.machine.Store().Revision() }

func (r *replica) write(ctx context.Context, c call, command []byte) (any, error) {
	reply, err := r.propose(ctx, c, command)
	if err != nil {
		return nil, err
	}
	return r.encode.Reply(reply), nil
}

func (r *replica) propose(ctx context.Context, c call, command []byte) (state.Reply, error) {
	if len(command) > r.limits.Load().MaxRequestBytes {
		return state.Reply{}, rpctypes.ErrGRPCRequestTooLarge
	}
	if err := r.checkMigrated(ctx, c.start); err != nil {
		return state.Reply{}, err
	}
	return r.proposeVerified(ctx, c, state.Compress(command))
}

// agree proposes a command once, and decodes its result.
func (r *replica) agree(ctx context.Context, c call, command []byte) (state.Reply, error) {
	var reply state.Reply
	err := r.traceStep(ctx, "agree", func(ctx context.Context) error {
		result, err := r.proposeInTurn(r.deadlines.context(ctx, c.start), c, command)
		if err != nil {
			return r.deadlines.waitError(ctx, err)
		}
		reply, err = state.ParseResult(result)
		return err
	})
	return reply, err
}

// proposeInTurn waits for the caller's turn if the member is overloaded. Administrators do
// not wait. Neither do lease renewals and health checks, which propose nothing.
func (r *replica) proposeInTurn(ctx context.Context, c call, command []byte) ([]byte, error) {
	if !c.isAdmin() {
		weight, err := r.window.Enter(ctx, c.FairClient(), len(command))
		if err != nil {
			return nil, err
		}
		defer r.window.Leave(weight)
	}
	if err := c.quotas.Check(); err != nil { // only here does the window bound what has passed the check
		return nil, err
	}
	return r.node.Propose(ctx, command)
}

// sync returns when the local state includes everything committed before the
// request.
func (r *replica) sync(ctx context.Context, start time.Time) error {
	return r.syncWith(ctx, start, r.deadlines.waitError)
}

func (r *replica) syncWith(ctx context.Context, start time.Time, translate func(context.Context, error) error) error {
	return r.traceStep(ctx, "sync", func(ctx context.Context) error {
		return translate(ctx, r.node.AwaitReadIndex(r.deadlines.context(ctx, start)))
	})
}

// reader waits until a read may use the local state, and returns the caller's identity
// by the rules of that state.
func (r *replica) reader(ctx context.Context, c call, serializable bool) (state.Identity, error) {
	if err := r.awaitReadable(ctx, c.start, serializable); err != nil {
		return state.Identity{}, err
	}
	return c.identity(ctx)
}

// readReply admits a read that produces an encoded response. read calls step as
// [admission.ReadResponse] requires, and may be called again.
func (r *replica) readReply(ctx context.Context, c call, read func(step func(int) error) (state.Reply, error)) (any, error) {
	reply, reserved, err := admission.ReadResponse(ctx, r.admission, &c.Caller, func(step func(int) error) (state.Reply, int, error) {
		reply, err := read(step)
		return reply, len(reply.Payload), err
	})
	if err != nil {
		return nil, err
	}
	if reserved == nil {
		return r.encode.Reply(reply), nil
	}
	return reserved.Adjust(r.encode.SharedReply(reply, reserved)), nil
}
