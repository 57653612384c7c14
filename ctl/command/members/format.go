// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/usertext"
)

// A cluster upgrades its data format for good once it has no older member. This file says
// so before a command takes the last one away.

// describeFormat returns the line of the status.
func describeFormat(f *admin.DataFormat) string {
	names := strings.Join(output.Map(f.GetOlderMembers(), olderName), ", ")
	switch {
	case f.GetNext() == 0:
		return fmt.Sprint(f.GetCurrent())
	case names == "":
		return fmt.Sprintf("%d, about to rise to %d, which rules out a downgrade", f.GetCurrent(), f.GetNext())
	case len(f.GetOlderMembers()) > 1:
		names = "all of " + names
	}
	return fmt.Sprintf("%d; upgrading or removing %s raises it to %d, which rules out a downgrade",
		f.GetCurrent(), names, f.GetNext())
}

func olderName(m *admin.OlderMember) string {
	return fmt.Sprintf("%s (%x)", usertext.Line(m.GetName()), m.GetId())
}

func isOlder(f *admin.DataFormat, id uint64) bool {
	return slices.ContainsFunc(f.GetOlderMembers(), func(m *admin.OlderMember) bool { return m.GetId() == id })
}

const lastOlderMemberHelp = `Removing the last member of an older version upgrades the cluster's data format, which
rules out a downgrade. The command then warns, and on a terminal it asks first.`

func lastOlderMemberFlag() cli.Flag {
	return &cli.BoolFlag{Name: "yes", Usage: "Do not ask before the removal rules out a downgrade"}
}

// confirmRemoval warns if the removal of a member raises the data format. A server without a
// status, such as etcd, gets no warning.
func confirmRemoval(ctx context.Context, s *connect.Session, id uint64) error {
	status, err := s.Admin().Status(ctx, &admin.StatusRequest{})
	if err == nil && status.GetDataFormat() == nil { // only now, because it waits for members that are down
		status, _ = s.Admin().Status(ctx, &admin.StatusRequest{Members: true})
	}
	f := status.GetDataFormat()
	if len(f.GetOlderMembers()) != 1 || !isOlder(f, id) {
		return nil
	}
	terminal.Note(s.CLI, "warning: %s is the last member of an older version, so its removal raises the data format "+
		"from %d to %d, which rules out a downgrade; to avoid that, first install the older version on another member",
		olderName(f.GetOlderMembers()[0]), f.GetCurrent(), f.GetNext())
	return terminal.ConfirmIfInteractive(s.CLI, "Remove it")
}

// warnIfRecoveryRaisesFormat warns if the member that reports a status is newer than its cluster.
func warnIfRecoveryRaisesFormat(c *cli.Context, s *admin.StatusResponse) {
	f := s.GetDataFormat()
	if f.GetNext() != 0 && !isOlder(f, s.GetMemberId()) {
		terminal.Note(c, "warning: a recovery leaves no member of an older version, so it raises data format %d, "+
			"which rules out a downgrade", f.GetCurrent())
	}
}
