// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/state"
)

// localAccess applies an agent's rules on a member. A rule names the user of a connection, and
// package api serves that connection like any other; see api/local.go.
//
// The invariant: the socket is open to all users only while the member has a rule, and
// listen-agent only while a rule names its user. Only add makes a rule, so neither an upgrade nor
// the files and settings of a former agent open anything.
type localAccess struct {
	tasks    *tasks
	view     cluster.View
	rules    *agent.Rules
	isAdmin  func(uid uint32, gids []uint32) (state.Identity, error)
	loopback atomic.Pointer[loopback] // written under mu

	mu      sync.Mutex // held by a change of the rules or of what follows from them
	server  *api.Server
	serveOn func(*listen.Listener)
}

// loopback is the state of listen-agent. The zero value is closed.
type loopback struct {
	user    string
	at      netip.AddrPort
	failure error // why it is closed although a rule names its user
}

func openLocalAccess(t *tasks, v cluster.View) (*localAccess, error) {
	rules, err := agent.OpenRules(t.Dir.RulesPath())
	switch {
	case settings.IsTransient(err), errors.Is(err, fs.ErrPermission): // the file may be intact
		return nil, datadir.SettingError("data-dir", err)
	case err != nil:
		return nil, settings.Refusef("%v; delete %s, start cleatd and repeat cleatctl agent add",
			err, t.Dir.RulesPath())
	}
	a := &localAccess{
		tasks: t, view: v, rules: rules, isAdmin: listen.AuthorizeSocketUser(t.Listeners.SocketPath(), os.Getuid()),
	}
	a.loopback.Store(new(loopback))
	if len(rules.List()) == 0 || slices.Contains(rules.Lineage(), hexid.Short(v.ClusterID)) {
		return a, nil
	}
	return a, a.bind()
}

// bind ties the rules to this cluster and its ancestors. They stay only if they were made for one of
// these or for a descendant, as after a recovery or a restore of the cluster's own backup. In another
// cluster, the same names may belong to other users.
func (a *localAccess) bind() error {
	view, err := a.view.Machine.View()
	if err != nil {
		return err
	}
	lineage, err := view.Lineage()
	if err := errors.Join(err, view.Close()); err != nil {
		return err
	}
	lineage[a.view.ClusterID] = 0 // a member that joins has no state yet
	var ids []string
	for _, id := range slices.Sorted(maps.Keys(lineage)) {
		ids = append(ids, hexid.Short(id))
	}
	dropped, err := a.rules.Bind(ids)
	if dropped > 0 {
		a.tasks.Log.Warn("rules for local users were dropped: they were made for another cluster", "rules", dropped)
	}
	if err != nil { // the next start repeats it
		a.tasks.Log.Warn("cannot store the rules for local users", "cause", err)
	}
	return nil
}

// start opens what the rules allow. It precedes add, remove and reload.
func (a *localAccess) start(run context.Context, server *api.Server) {
	a.server = server
	a.serveOn = func(l *listen.Listener) { a.tasks.serveUntilRetired(run, listen.Agent, l, server.ServeLoopback) }
	a.reload()
}

// authorize identifies a caller at the socket. Administrators come before all rules.
func (a *localAccess) authorize(uid uint32, gids []uint32) (state.Identity, error) {
	id, err := a.isAdmin(uid, gids)
	if err == nil {
		return id, nil
	}
	if rule, found := a.rules.For(accept.Peer{UID: uid, GIDs: gids}); found {
		return state.Identity{Name: rule.User, Local: true}, nil
	}
	who, advice := agent.Who(uid)
	return id, fmt.Errorf("%w; to admit an application, run as root: cleatctl agent add --for %s USER%s",
		err, who, advice)
}

// loopbackUser returns the user of callers without TLS at an address, or "".
func (a *localAccess) loopbackUser(local net.Addr) string {
	if now := a.loopback.Load(); now.at == addrPort(local) {
		return now.user
	}
	return ""
}

func (a *localAccess) add(ctx context.Context, r *admin.AgentAccess) (*admin.AddAgentAccessResponse, error) {
	if err := a.check(ctx, r); err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.bind(); err != nil {
		return nil, err
	}
	if err := a.rules.Add(agent.Rule{Who: r.Who, User: r.User}); err != nil {
		return nil, membership.LoginError(err)
	}
	a.tasks.Log.Info("access added", "for", r.Who, "user", r.User)
	response := new(admin.AddAgentAccessResponse)
	if err := a.applyLocked(); err != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "the rule is stored, but %v", err)
	}
	if now := a.loopback.Load(); now.user == r.User {
		response.ListenAgent = now.at.String()
	}
	return response, nil
}

// check refuses a rule that would not do what it says.
func (a *localAccess) check(ctx context.Context, r *admin.AgentAccess) error {
	refuse := func(format string, args ...any) error {
		return status.Errorf(codes.FailedPrecondition, format, args...)
	}
	if r.GetNamespace() != "" {
		return refuse("only an agent has namespaces: on a member, give the user a role for that prefix")
	}
	p, err := agent.PeerFor(r.GetWho())
	if err != nil {
		return membership.LoginError(err)
	}
	if _, err := a.isAdmin(p.UID, p.GIDs); err == nil {
		return refuse("%s administers this member, and no rule limits that: "+
			"run the application as a user that is neither root nor in the socket's group", r.Who)
	}
	if err := a.view.Node.AwaitReadIndex(ctx); err != nil {
		return status.Errorf(codes.Unavailable, "cannot check that authentication is on: %v", err)
	}
	if a.view.Machine.Format() < state.AccessFormat {
		return refuse("rules on a member need data format %d: upgrade the members that cleatctl status names",
			state.AccessFormat)
	}
	rules := a.view.Machine.Rules()
	if !rules.Enabled {
		return refuse("authentication is off, so %s would get all keys: run cleatctl auth enable first", r.Who)
	}
	if _, exists := rules.User(r.User); !exists {
		return refuse("the cluster has no user %q: create it with cleatctl user add --no-password, and grant it a role",
			r.User)
	}
	if rules.HasRole(r.User, "root") {
		return refuse("user %q has the role root, which no rule gives: use a user with a role for the application's keys", r.User)
	}
	return nil
}

// remove needs no quorum.
func (a *localAccess) remove(who string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.rules.Remove(who); err != nil {
		return membership.LoginError(err)
	}
	a.tasks.Log.Info("access removed", "for", who)
	a.warn(a.applyLocked())
	return nil
}

// reload follows the settings. A failure does not concern the member's other clients, so it is
// only reported.
func (a *localAccess) reload() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.warn(a.applyLocked())
}

func (a *localAccess) warn(err error) {
	if err != nil {
		a.tasks.Log.Warn("a listener does not follow this member's rules", "cause", err)
	}
}

// applyLocked makes the listeners and the open connections follow the rules and the settings.
func (a *localAccess) applyLocked() error {
	failure := a.moveLoopbackLocked()
	a.server.RecheckLocal()
	if err := a.tasks.Listeners.OpenSocketToAll(len(a.rules.List()) > 0); err != nil {
		return fmt.Errorf("the socket's mode cannot be changed: %w; run systemctl restart cleatd.socket", err)
	}
	return failure
}

// moveLoopbackLocked opens, moves or closes the listener of listen-agent. If a client listener has
// that address, it serves both, so that an application's endpoint is the same as on an agent.
func (a *localAccess) moveLoopbackLocked() error {
	var next loopback
	listeners := a.tasks.Listeners
	user, address := a.tasks.Config().AgentAddress()
	if !a.rules.Uses(user) {
		address = ""
	} else if at, err := net.ResolveTCPAddr("tcp", address); err == nil && a.hasClientListener(addrPort(at)) {
		next, address = loopback{user: user, at: addrPort(at)}, ""
	}
	moves, err := listeners.OpenMovedAmong(listen.Addresses{Agent: address}, listen.Agent)
	if err != nil {
		next.failure = err
		moves, _ = listeners.OpenMovedAmong(listen.Addresses{}, listen.Agent) // closing never fails
	}
	listeners.CommitMoves(moves)
	for _, l := range listeners.Named(listen.Agent) {
		next = loopback{user: user, at: addrPort(l.Addr())}
	}
	a.loopback.Store(&next) // before the first connection is accepted
	for _, move := range moves {
		for _, l := range move.Opened {
			a.serveOn(l)
		}
		for _, l := range move.Closing {
			l.Retire()
		}
	}
	return err
}

func (a *localAccess) hasClientListener(at netip.AddrPort) bool {
	return slices.ContainsFunc(a.tasks.Listeners.Named(listen.Client), func(l *listen.Listener) bool {
		client := addrPort(l.Addr())
		return client == at || client.Addr().IsUnspecified() && client.Port() == at.Port()
	})
}

// addrPort returns the zero value unless the address is one of TCP.
func addrPort(address net.Addr) netip.AddrPort {
	at, _ := netip.ParseAddrPort(address.String()) // TCPAddr prints a mapped IPv4 address as plain
	return at
}

// completeStatus adds the rules, and the reasons why they have no effect.
func (a *localAccess) completeStatus(s *admin.StatusResponse) {
	s.LocalAccess = describeRules(a.rules.List())
	if len(s.LocalAccess) > 0 && !s.Raft.Replaying && !s.Raft.CatchingUp && !a.view.Machine.Rules().Enabled {
		s.Notices = append(s.Notices, health.RulesSuspended.Finding())
	}
	c, now := a.tasks.Config(), a.loopback.Load()
	switch user, _ := c.AgentAddress(); {
	case now.user != "":
		s.Doors.Agent = now.at.String()
	case now.failure != nil:
		s.Notices = append(s.Notices, health.ListenAgentFailed.Finding(now.failure.Error()))
	case user != "" && !a.rules.Uses(user):
		s.Notices = append(s.Notices, health.ListenAgentIgnored.Finding(c.ListenAgent, user))
	}
}
