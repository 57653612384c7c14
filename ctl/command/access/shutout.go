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
	"github.com/cleatd/cleat/ctl/accessfile"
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

// standing is what the rules give a user.
type standing struct{ exists, isRoot, hasPermission bool }

// shutOutCheck describes a change of the rules to findShutOut.
type shutOutCheck struct {
	applies func() bool                                      // whether the change can shut anybody out
	why     func(user string, wildcard bool) (string, error) // "" if it does not shut that user out
}

// confirmShutOut names the connected clients that lose all access when authentication is
// enabled. It fails only if the user declines: scripts must work as with etcdctl.
func confirmShutOut(ctx context.Context, s *connect.Session) error {
	warned := warnOfShutOut(ctx, s, shutOutCheck{
		applies: func() bool { return wouldEnable(ctx, s) },
		why: func(user string, wildcard bool) (string, error) {
			stored, err := readStanding(ctx, s, user)
			return stored.whyShutOut(user, wildcard), err
		},
	})
	if !warned {
		return nil
	}
	terminal.Note(s.CLI, "a client keeps its access if it logs in with a password, or if its user has a role with permissions: "+
		"see cleatctl user add, cleatctl role grant-permission and cleatctl user grant-role; /metrics and /health stay open")
	return terminal.ConfirmIfInteractive(s.CLI, "Enable authentication")
}

// warnOfPlan names the connected clients that have some access before a plan, and none after it.
func warnOfPlan(s *connect.Session, p *accessfile.Plan) (warned bool) {
	if !p.After.Enabled() {
		return false
	}
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	return warnOfShutOut(ctx, s, shutOutCheck{
		applies: func() bool {
			return !p.Before.Enabled() || slices.ContainsFunc(p.Changes, func(c accessfile.Change) bool {
				return c.Type != "quota" && len(c.Removed) > 0
			})
		},
		why: func(user string, wildcard bool) (string, error) {
			before := standingIn(p.Before, user)
			if p.Before.Enabled() && !before.hasPermission && before.whyShutOut(user, wildcard) != "" {
				return "", nil // it is shut out already
			}
			if _, stays := p.After.Users[user]; !stays && before.exists {
				return fmt.Sprintf("their user %q is deleted", user), nil
			}
			return standingIn(p.After, user).whyShutOut(user, wildcard), nil
		},
	})
}

func warnOfShutOut(ctx context.Context, s *connect.Session, check shutOutCheck) (warned bool) {
	warnings, err := findShutOut(ctx, s, check)
	if err != nil {
		warnings = append(warnings, "cannot tell which clients will be shut out: "+cmdline.MemberMessage(err))
	}
	for _, warning := range warnings {
		terminal.Note(s.CLI, "warning: %s", warning)
	}
	return len(warnings) > 0
}

// findShutOut returns a warning for each user that will be shut out, and for each member
// that does not list its clients.
func findShutOut(ctx context.Context, s *connect.Session, check shutOutCheck) (warnings []string, _ error) {
	report, err := admin.NewActivityClient(s.ActiveConnection()).Report(ctx, &admin.ReportRequest{Counters: true})
	if cmdline.ErrorCode(err) == codes.Unimplemented {
		return nil, nil // etcd
	}
	hosts := connectedHosts(report)
	if err == nil && len(hosts) == 0 && len(report.GetMissing()) == 0 {
		return nil, nil
	}
	if !check.applies() {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for _, missing := range activity.MissingOf(report.GetMissing()) {
		warnings = append(warnings, missing.String())
	}
	for _, user := range slices.Sorted(maps.Keys(hosts)) {
		why, err := check.why(user, hasWildcard(report, user))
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
// rights: root, which is also the name of the administrators at a Unix socket. A caller there
// without a name was refused.
func connectedHosts(report *admin.ReportResponse) map[string][]string {
	hosts := map[string][]string{}
	for _, member := range report.GetMembers() {
		for _, c := range member.GetClients() {
			client := activity.ClientOf(c.GetClient(), member.GetName())
			user := c.GetClient().GetUser()
			isUnaffected := user == "root" || user == "" && client.UsesSocket()
			if !isUnaffected && isConnected(c, member.GetTime().AsTime()) {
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
func (u standing) whyShutOut(name string, wildcard bool) string {
	switch {
	case name == "":
		return "they have no certificate that names a user"
	case !u.exists:
		return fmt.Sprintf("their user %q does not exist", name)
	case u.isRoot && wildcard:
		return fmt.Sprintf("their user %q gets its role root only if trusted-ca-users lists it by name", name)
	case u.isRoot || u.hasPermission:
		return ""
	}
	return fmt.Sprintf("their user %q has no permission", name)
}

// readStanding uses only etcd's API, which members of older versions have too.
func readStanding(ctx context.Context, s *connect.Session, name string) (standing, error) {
	if name == "" {
		return standing{}, nil
	}
	user, err := s.UserGet(ctx, name)
	if errors.Is(err, rpctypes.ErrUserNotFound) {
		return standing{}, nil
	}
	if err != nil {
		return standing{}, err
	}
	if slices.Contains(user.Roles, "root") {
		return standing{exists: true, isRoot: true}, nil
	}
	for _, role := range user.Roles {
		granted, err := s.RoleGet(ctx, role)
		if err != nil || len(granted.Perm) > 0 {
			return standing{exists: true, hasPermission: true}, err
		}
	}
	return standing{exists: true}, nil
}

func standingIn(f *accessfile.File, name string) standing {
	roles, exists := f.Users[name]
	permits := func(role string) bool { return len(f.Roles[role].Permissions) > 0 }
	return standing{exists: exists, isRoot: f.IsAdmin(name), hasPermission: slices.ContainsFunc(roles, permits)}
}

func listHosts(hosts []string) string {
	hosts = slices.Compact(slices.Sorted(slices.Values(hosts)))
	if more := len(hosts) - maxShutOutHosts; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(hosts[:maxShutOutHosts], ", "), more)
	}
	return strings.Join(hosts, ", ")
}
