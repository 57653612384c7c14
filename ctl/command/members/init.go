// SPDX-License-Identifier: Apache-2.0

package members

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/internal/backoff"
)

// initTimeout applies unless --command-timeout is set: cleatd lists the backup targets, and starts a member.
const initTimeout = time.Minute

func initCommand() *cli.Command {
	return &cli.Command{
		Name:      "init",
		Usage:     "Create a cluster on this machine",
		ArgsUsage: " ",
		Description: `Run it once, on the first machine; it uses the Unix socket. The cluster gets a new ID,
CA and cluster key. Other machines join it with the command that "cleatctl invite" prints.
On a machine whose member runs, the command changes nothing and exits with 0.

It refuses if another cluster may be meant, as after the loss of a disk: if a backup target
has a backup, if a cluster responds at an address in the setting "join", or if it cannot
tell. Join that cluster then, or restore its backup with "cleatd restore". A machine with
"join" and a token needs no init, and refuses it too.

Examples:
  cleatctl init
  cleatctl init --second-site`,
		Flags: []cli.Flag{
			&cli.BoolFlag{
				Name:  "second-site",
				Usage: "Serve no clients until \"cleatctl follow\" has loaded another cluster, as a second site or in a migration",
			},
			&cli.BoolFlag{
				Name:  "force-new-cluster",
				Usage: "Create the cluster even if another one may be meant; --yes cannot replace it",
			},
		},
		Action: initCluster,
	}
}

func initCluster(c *cli.Context) error {
	if c.Args().Present() {
		return cmdline.Errorf("init takes no argument, not %q", c.Args().First())
	}
	request := &admin.InitRequest{ForceNewCluster: c.Bool("force-new-cluster"), SecondSite: c.Bool("second-site")}
	return connect.WithMember(c, connect.TimeoutOr(c, initTimeout), func(ctx context.Context, s *connect.Session) error {
		response, err := requestInit(ctx, s.Admin(), request)
		if err != nil {
			return cmdline.Explained(fmt.Errorf("create a cluster: %s", cmdline.MemberMessage(err)))
		}
		now, err := awaitMember(ctx, s.Admin())
		if err != nil {
			return fmt.Errorf("cleatd has accepted the request, but its member does not respond: %s; "+
				"journalctl -u cleatd shows why", cmdline.MemberMessage(err))
		}
		result := initResult{response.GetCreated(), now.GetClusterId(), now.GetMemberId()}
		switch {
		case !result.Created:
			return s.Out.PrintOutcome(result, "This machine is already member %x of cluster %x; nothing has changed",
				result.MemberID, result.ClusterID)
		case request.SecondSite:
			return s.Out.PrintOutcome(result, "Cluster %x created; it serves no clients until cleatctl follow has loaded it",
				result.ClusterID)
		}
		return s.Out.PrintOutcome(result, "Cluster %x created; cleatctl invite adds other machines", result.ClusterID)
	})
}

// initResult is the result in JSON, with the names and types of the admin API.
type initResult struct {
	Created   bool   `json:"created"`
	ClusterID uint64 `json:"clusterId,string"`
	MemberID  uint64 `json:"memberId,string"`
}

// requestInit waits for a change that is in flight, such as another init or a bootstrap. The response
// then comes from the role that has resulted.
func requestInit(ctx context.Context, calls admin.AdminClient, r *admin.InitRequest) (*admin.InitResponse, error) {
	for {
		response, err := calls.Init(ctx, r)
		if status.Code(err) != codes.Aborted || backoff.Sleep(ctx, connect.PollInterval) != nil {
			return response, err
		}
	}
}

// awaitMember returns the first status that comes from a member.
func awaitMember(ctx context.Context, calls admin.AdminClient) (*admin.StatusResponse, error) {
	for {
		s, err := calls.Status(ctx, new(admin.StatusRequest))
		if s.GetMemberId() != 0 {
			return s, nil
		}
		if backoff.Sleep(ctx, 10*time.Millisecond) != nil {
			return nil, cmp.Or(err, ctx.Err())
		}
	}
}
