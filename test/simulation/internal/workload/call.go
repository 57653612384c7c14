// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// requestTimeout is longer than a member's own, so that its errors arrive.
const requestTimeout = 12 * time.Second

// call is one request, with what was known when it was sent.
type call struct {
	id      uint64
	target  *target
	user    string
	method  string
	request proto.Message
	sent    time.Duration
	from    int      // the newest point that any member had applied
	acked   int      // the newest point that a client had a write's response of
	term    uint64   // of the newest applied entry
	floor   position // of the target
	mayFail bool     // for example because its deadline is too short on purpose
}

func (c *call) String() string {
	return fmt.Sprintf("request %d of %s to %s at %v: %s {%s}", c.id, c.user, c.target.Name, c.sent, path.Base(c.method), text(c.request))
}

// position is the newest revision that a member has responded with.
type position struct {
	member   uint64
	revision int64
}

// sighting is when a member responded with a revision first.
type sighting struct {
	at       time.Duration
	revision int64
}

// response is any response of etcd's API.
type response interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// newCall is called right before the request is sent.
func (c *client) newCall(method string, request proto.Message) *call {
	w := c.w
	w.mu.Lock()
	defer w.mu.Unlock()
	w.calls++
	return &call{
		id: w.calls, target: c.target, user: c.user, method: method, request: request,
		sent: w.config.Now(), from: w.newest(), acked: w.acked, term: w.term, floor: c.target.floor, mayFail: c.mayFail || c.timeout < requestTimeout,
	}
}

// context returns the context of a stream.
func (c *client) context() context.Context {
	ctx := c.ctx
	if c.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, c.token)
	}
	if c.needsLeader {
		ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	}
	return ctx
}

// deadline returns the context of a request.
func (c *client) deadline() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.context(), c.timeout)
}

// invoke sends a unary request, and checks what all responses have in common.
func (c *client) invoke(k *call, out proto.Message) error {
	defer c.w.track(k)()
	ctx, cancel := c.deadline()
	defer cancel()
	err := c.conn.Invoke(ctx, k.method, k.request, out)
	if r, ok := out.(response); ok && err == nil {
		c.w.noteHeader(k, r.GetHeader())
	}
	return c.noteError(k, err)
}

// receive sends a request, and passes on each response of its stream.
func receive[R any](c *client, k *call, each func(*R)) error {
	defer c.w.track(k)()
	ctx, cancel := c.deadline()
	defer cancel()
	stream, err := c.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, k.method)
	if err != nil {
		return c.noteError(k, err)
	}
	_ = stream.SendMsg(k.request) // RecvMsg returns the reason
	for {
		r := new(R)
		if err := stream.RecvMsg(r); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return c.noteError(k, err)
		}
		each(r)
	}
}

func (w *Workload) noteHeader(k *call, h *pb.ResponseHeader) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if h.GetClusterId() != w.config.Cluster || h.GetMemberId() == 0 {
		w.failf(ruleResponse, "%v has the header {%s}", k, text(h))
		return
	}
	if floor := &k.target.floor; floor.member != h.MemberId || floor.revision < h.Revision {
		*floor = position{h.MemberId, h.Revision}
	}
	if seen := w.sightings[h.MemberId]; len(seen) == 0 || seen[len(seen)-1].revision < h.Revision {
		w.sightings[h.MemberId] = append(seen, sighting{w.config.Now(), h.Revision})
	}
}

// noteError records an error that is no verdict on the request.
func (c *client) noteError(k *call, err error) error {
	if err == nil || isVerdict(err) {
		return err
	}
	w := c.w
	w.mu.Lock()
	defer w.mu.Unlock()
	c.failed = true
	if strings.Contains(err.Error(), "failed to unmarshal") { // gRPC has no code of its own for it
		w.failf(ruleResponse, "%v gets a malformed response: %v", k, err)
	}
	if !k.mayFail && c.ctx.Err() == nil && !(is(err, rpctypes.ErrGRPCNoSpace) && (w.config.Tight || w.config.Now() < w.alarmUntil)) {
		w.failures = append(w.failures, failure{k, err})
	}
	return err
}

// verdicts are the errors that follow from a request and the state. The model must
// confirm them.
var verdicts = []error{
	rpctypes.ErrGRPCCompacted, rpctypes.ErrGRPCFutureRev, rpctypes.ErrGRPCKeyNotFound, rpctypes.ErrGRPCDuplicateKey,
	rpctypes.ErrGRPCEmptyKey, rpctypes.ErrGRPCValueProvided, rpctypes.ErrGRPCLeaseProvided, rpctypes.ErrGRPCTooManyOps,
	rpctypes.ErrGRPCInvalidSortOption, rpctypes.ErrGRPCLeaseNotFound, rpctypes.ErrGRPCLeaseExist, rpctypes.ErrGRPCLeaseTTLTooLarge,
	rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCAuthOldRevision, rpctypes.ErrGRPCUserEmpty, rpctypes.ErrGRPCInvalidAuthToken,
	rpctypes.ErrGRPCRootUserNotExist, rpctypes.ErrGRPCRootRoleNotExist, rpctypes.ErrGRPCInvalidAuthMgmt,
	rpctypes.ErrGRPCUserAlreadyExist, rpctypes.ErrGRPCUserNotFound, rpctypes.ErrGRPCRoleAlreadyExist, rpctypes.ErrGRPCRoleNotFound,
	rpctypes.ErrGRPCRoleNotGranted, rpctypes.ErrGRPCPermissionNotGranted, rpctypes.ErrGRPCAuthFailed, rpctypes.ErrGRPCAuthNotEnabled,
}

func isVerdict(err error) bool { return is(err, verdicts...) }

// is reports whether a client's error is one of these.
func is(err error, candidates ...error) bool {
	return err != nil && slices.ContainsFunc(candidates, func(c error) bool {
		return c != nil && status.Code(c) == status.Code(err) && rpctypes.ErrorDesc(c) == rpctypes.ErrorDesc(err)
	})
}

// reauthenticateLocked reports whether an error rightly tells the caller to identify
// itself again: the rules have changed since a point, or a member has lost its token.
func (c *client) reauthenticateLocked(err error, since int) bool {
	return c.token != "" && is(err, rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision) ||
		is(err, rpctypes.ErrGRPCAuthOldRevision, rpctypes.ErrGRPCUserEmpty) && c.w.points[since].rules != c.w.now().rules
}

// differ compares two responses without their headers. It changes that of want.
func differ(got response, want proto.Message) string {
	m := want.ProtoReflect()
	header := m.Descriptor().Fields().ByName("header")
	m.Clear(header)
	if got.GetHeader() != nil {
		m.Set(header, got.ProtoReflect().Get(header))
	}
	if proto.Equal(got, want) {
		return ""
	}
	return mismatch(got, want)
}

// mismatch shows two messages around their first difference.
func mismatch(got, want proto.Message) string {
	g, w, same := fmt.Sprint(got), fmt.Sprint(want), 0
	for same < min(len(g), len(w)) && g[same] == w[same] {
		same++
	}
	from := max(same-200, 0)
	return fmt.Sprintf("has, from character %d on,\n\t%.500s\nwant\n\t%.500s", from, g[from:], w[from:])
}

func text(m proto.Message) string { return fmt.Sprintf("%.600s", fmt.Sprint(m)) }
