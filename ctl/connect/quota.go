// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/internal/health"
)

// ExplainNoSpace adds the quota or the disk that is full to etcd's "database space exceeded", which
// is the same for both. It returns other errors unchanged, and this one if the cause is unknown.
func ExplainNoSpace(ctx context.Context, c *cli.Context, err error) error {
	if !isNoSpace(err) {
		return err
	}
	a, why := attemptOf(c), ""
	if last := a.unstored.Load(); last != nil {
		why, _ = last.dialer.askAsUser(ctx, c, last.askQuota)
	}
	if d := a.dialer.Load(); d != nil && why == "" {
		why, _ = d.ask(ctx, c, askSpace)
	}
	if why == "" {
		return err
	}
	return cmdline.Explained(fmt.Errorf("%w: %s", err, why))
}

func isNoSpace(err error) bool { return errors.Is(cmdline.EtcdError(err), rpctypes.ErrNoSpace) }

// askQuota describes the innermost quota that is reached and covers a put of the request, or returns "".
func (d *denial) askQuota(ctx context.Context, conn grpc.ClientConnInterface) string {
	response, _ := admin.NewBrowseClient(conn).Quotas(ctx, new(admin.QuotasRequest)) // etcd has no quotas
	for _, quota := range slices.Backward(response.GetQuotas()) {
		if !quota.GetReached() || !putsBelow(d.request, quota.GetSubject()) {
			continue
		}
		f := health.Limit{LimitUse: quota}.Finding()
		return f.GetWhat() + ": " + f.GetAdvice()
	}
	return ""
}

// putsBelow reports whether a request has a put below a prefix, in any branch.
func putsBelow(request any, prefix []byte) bool {
	switch r := request.(type) {
	case *pb.PutRequest:
		return r != nil && bytes.HasPrefix(r.GetKey(), prefix)
	case *pb.TxnRequest:
		return slices.ContainsFunc(slices.Concat(r.GetSuccess(), r.GetFailure()), func(op *pb.RequestOp) bool {
			return putsBelow(op.GetRequestPut(), prefix) || putsBelow(op.GetRequestTxn(), prefix)
		})
	}
	return false
}
