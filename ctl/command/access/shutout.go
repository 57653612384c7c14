// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/activity"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/terminal"
)

// recentRequest is how long a client counts as connected after a request. Some connect for
// each request.
const recentRequest = time.Minute

// maxShutOutHosts limits the hosts that are named for one user.
const maxShutOutHosts = 5

// confirmShutOut names the connected clients that lose all access when authentication is
// enabled. It fails only if the user declines: scripts must work as with etcdctl.
func confirmShutOut(ctx context.Context, s *connect.Session) error {
	warnings, err := findShutOut(ctx, s)
	if err != nil {
		warnings = append(warnings, "cannot tell which clients will be shut out: "+cmdline.MemberMessage(err))
	}
	for _, warning := range warnings {
		terminal.Note(s.CLI, "warning: %s", warning)
	}
	if len(warnings) == 0 {
		return nil
	}
	terminal.Note(s.CLI, "a client keeps its access if it logs in with a password, or if its user has a role with permissions: "+
		"see cleatctl user add, cleatctl role grant-permission and cleatctl user grant-role; /metrics and /health stay open")
	return terminal.ConfirmIfInteractive(s.CLI, "Enable authentication")
}

// findShutOut returns a warning for each user that will be shut out, and for each member
// that does not list its clients.
func findShutOut(ctx context.Context, s *connect.Session) (warnings []string, _ error) {
	report, err := admin.NewActivityClient(s.ActiveConnection()).Report(ctx, &admin.ReportRequest{Counters: true})
	if cmdline.ErrorCode(err) == codes.Unimplemented {
		return nil, nil // etcd
	}
	hosts := connectedHosts(report)
	if err == nil && len(hosts) == 0 && len(report.GetMissing()) == 0 {
		return nil, nil
	}
	if !wouldEnable(ctx, s) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for _, missing := range activity.MissingOf(report.GetMissing()) {
		warnings = append(warnings, missing.String())
	}
	for _, user := range slices.Sorted(maps.Keys(hosts)) {
		why, err := whyShutOut(ctx, s, user, hasWildcard(report, user))
		if err != nil {
			return warnings, err
		}
		if why != "" {
			warnings = append(warnings, fmt.Sprintf("the clients at %s will be shut out: %s", listHosts(hosts[user]), why))
		}
	}
	return warnings, nil
}

// wouldEnable reports whether authentication is off, and has the user root that it requires.
// Otherwise the request changes nothing, and has an error of its own.
func wouldEnable(ctx context.Context, s *connect.Session) bool {
	status, err := s.AuthStatus(ctx)
	if err != nil || status.Enabled {
		return false
	}
	_, err = s.UserGet(ctx, "root")
	return err == nil
}

// connectedHosts returns where each user is connected from. It omits those who keep all
// rights: root, and the callers at a Unix socket.
func connectedHosts(report *admin.ReportResponse) map[string][]string {
	hosts := map[string][]string{}
	for _, member := range report.GetMembers() {
		for _, c := range member.GetClients() {
			client := activity.ClientOf(c.GetClient(), member.GetName())
			keepsRights := c.GetClient().GetUser() == "root" || client.UsesSocket()
			if !keepsRights && isConnected(c, member.GetTime().AsTime()) {
				user := c.GetClient().GetUser()
				hosts[user] = append(hosts[user], client.Location())
			}
		}
	}
	return hosts
}

func isConnected(c *admin.ClientActivity, now time.Time) bool {
	idle := now.Sub(c.GetTraffic().GetLast().AsTime())
	return c.GetConnections() > 0 || c.GetWatchers() > 0 || c.GetRenewedLeases() > 0 || idle < recentRequest
}

// hasWildcard reports whether a wildcard has named the user of any connected client.
func hasWildcard(report *admin.ReportResponse, user string) bool {
	return slices.ContainsFunc(report.GetMembers(), func(m *admin.MemberActivity) bool {
		return slices.ContainsFunc(m.GetClients(), func(c *admin.ClientActivity) bool {
			return c.GetWildcard() && c.GetClient().GetUser() == user
		})
	})
}

// whyShutOut returns "" if a user has any permission, and its clients get all of them.
func whyShutOut(ctx context.Context, s *connect.Session, name string, wildcard bool) (string, error) {
	if name == "" {
		return "they have no certificate that names a user", nil
	}
	user, err := s.UserGet(ctx, name)
	if errors.Is(err, rpctypes.ErrUserNotFound) {
		return fmt.Sprintf("their user %q does not exist", name), nil
	}
	if err != nil {
		return "", err
	}
	if slices.Contains(user.Roles, "root") {
		if wildcard {
			return fmt.Sprintf("their user %q gets its role root only if trusted-ca-users lists it by name", name), nil
		}
		return "", nil
	}
	for _, role := range user.Roles {
		granted, err := s.RoleGet(ctx, role)
		if err != nil || len(granted.Perm) > 0 {
			return "", err
		}
	}
	return fmt.Sprintf("their user %q has no permission", name), nil
}

func listHosts(hosts []string) string {
	hosts = slices.Compact(slices.Sorted(slices.Values(hosts)))
	if more := len(hosts) - maxShutOutHosts; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(hosts[:maxShutOutHosts], ", "), more)
	}
	return strings.Join(hosts, ", ")
}
