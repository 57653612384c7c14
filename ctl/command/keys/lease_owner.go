// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"fmt"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/activity"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

// revokeOwnedTimeout allows for a full table of leases on slow disks. The member times out each batch.
const revokeOwnedTimeout = 10 * time.Minute

// ownedLeases counts the leases of a user, and their keys.
type ownedLeases struct {
	Owner  string `json:"owner"`
	Leases int64  `json:"leases"`
	Keys   int64  `json:"keys"`
}

func (o ownedLeases) String() string {
	leases := english.Plural(int(o.Leases), "lease", "")
	return fmt.Sprintf("%s of user %q with %s", leases, o.Owner, terminal.FormatKeys(o.Keys))
}

func leaseRevokeOwned(c *cli.Context) error {
	switch {
	case c.NArg() > 0:
		return cmdline.Errorf("lease revoke takes a lease ID or --owner, not both")
	case c.String("owner") == "":
		return cmdline.Errorf("--owner is empty: name a user, as cleatctl lease list --long shows it")
	}
	return connect.WithConnection(c, output.AdminFormats, connect.Choose, confirmAndRevoke)
}

func confirmAndRevoke(ctx context.Context, s *connect.Session) error {
	owned, err := revokeOwned(ctx, s, true)
	if err != nil {
		return activity.Explain("count the leases of a user", err)
	}
	if owned.Leases == 0 {
		terminal.Note(s.CLI, "user %q owns no leases: cleatctl lease list --long shows who has leases; "+
			"those from before data format 13 have no owner", owned.Owner)
		return s.Out.Print(output.Result{JSON: owned, Simple: func(*output.Printer) {}})
	}
	if !s.CLI.Bool("yes") {
		if err := terminal.Confirm(s.CLI, "Revoke "+owned.String()); err != nil {
			return err
		}
	}
	owned, err = revokeOwned(ctx, s, false)
	if err != nil {
		return activity.Explain("revoke the leases (some may be gone: run the command again for the rest)", err)
	}
	return s.Out.Print(output.Result{JSON: owned, Simple: output.OneLine("revoked %s", owned)})
}

func revokeOwned(ctx context.Context, s *connect.Session, dryRun bool) (ownedLeases, error) {
	ctx, cancel := context.WithTimeout(ctx, connect.TimeoutOr(s.CLI, revokeOwnedTimeout))
	defer cancel()
	request := &admin.RevokeLeasesRequest{Owner: s.CLI.String("owner"), DryRun: dryRun}
	response, err := admin.NewActivityClient(s.ActiveConnection()).RevokeLeases(ctx, request)
	return ownedLeases{request.Owner, response.GetLeases(), response.GetKeys()}, err
}
