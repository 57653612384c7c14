// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
)

// accessFile has the fields of the access file that the life uses.
type accessFile struct {
	Authentication bool             `json:"authentication"`
	Users          map[string]user  `json:"users"`
	Roles          map[string]role  `json:"roles"`
	Quotas         map[string]int64 `json:"quotas"`
}

type user struct {
	Roles []string `json:"roles"`
}

type role struct {
	Permissions []map[string]string `json:"permissions,omitempty"`
	Rate        map[string]int64    `json:"rate,omitempty"`
}

func permit(allow, prefix string) []map[string]string {
	return []map[string]string{{"allow": allow, "prefix": prefix}}
}

// The team has a certificate of the outside CA, and is idle between its events.
const (
	teamUser, teamRole, teamPrefix = "app-shop", "shop", "/shop/"

	teamQuota = 512 << 10 // at first
	teamRate  = 5         // writes in a second
)

// addTeam follows "Add a team". From then on, the file has the cluster's whole access.
func (l *life) addTeam() {
	l.must(json.Unmarshal([]byte(l.members[0].ctl("access", "export", "--format", "json")), &l.access))
	l.access.Users[teamUser] = user{Roles: []string{teamRole}}
	l.access.Roles[teamRole] = role{permit("readwrite", teamPrefix), map[string]int64{"writes": teamRate}}
	l.access.Quotas = map[string]int64{teamPrefix: teamQuota}
	l.applyAccess()
	l.awaitClients() // so that no later event goes back to a revision from before the team
}

// applyAccess writes the changed file, and applies it at any member.
func (l *life) applyAccess() {
	text, err := json.MarshalIndent(l.access, "", "  ")
	l.must(err)
	l.writeFile("access.json", string(text))
	m, _, _ := l.shuffled()
	exit, _ := errors.AsType[*exec.ExitError](m.diffAccess())
	l.must(require(exit != nil && exit.ExitCode() == 1, "access diff does not report a change: %v", exit))
	m.ctl("access", "apply", l.path("access.json"), "--prune")
	l.must(m.diffAccess())
}

func (m *machine) diffAccess() error {
	l := m.life
	_, _, err := l.try("root", l.cleatctl(), "--socket", m.socket(),
		"access", "diff", l.path("access.json"), "--exit-code")
	return err
}

// checkAccess requires that both sites have what the file says, and that each member enforces the
// team's limits. No event may change them but by the file.
func (l *life) checkAccess() {
	if l.access == nil {
		return
	}
	l.await("the second site has the access of the file", l.site.diffAccess)
	for _, m := range l.members {
		l.must(m.diffAccess())
		m.awaitStatus("it enforces the team's limits", func(r report) error {
			quota, rate := r.limit(admin.LimitUse_QUOTA), r.limit(admin.LimitUse_WRITE_RATE)
			return require(quota.GetLimit() == l.access.Quotas[teamPrefix] && rate.GetLimit() == teamRate,
				"it has the limits %v", r.GetLimits())
		})
	}
}

// limit returns nil unless the member has one of that kind.
func (r report) limit(kind admin.LimitUse_Kind) *admin.LimitUse {
	for _, use := range r.GetLimits() {
		if use.GetKind() == kind {
			return use
		}
	}
	return nil
}

const reportKey = "reports/latest"

// changeAccess gives two users a role by the file, and lets --prune take it away. One of them
// connects to each member and to the second site, and the agent acts as the other.
func (l *life) changeAccess() {
	defer l.forbidDisruptions()()
	guest := l.outsideTLS(l.corp.Client(l.t, "guest", oneYear).Pair())
	readers := map[*machine]*clientv3.Client{l.agent: l.connect(nil, "unix://"+l.agent.socket())}
	for _, m := range append(slices.Clone(l.members), l.site) {
		readers[m] = l.connect(guest, m.host+clientPort)
	}
	for m, c := range readers {
		defer c.Close()
		l.violated("before the grant, "+m.name, l.checkDenied(c))
	}

	l.access.Roles["reports"] = role{Permissions: permit("read", "reports/")}
	l.access.Users["guest"] = user{Roles: []string{"guest", "reports"}}
	l.access.Users["web"] = user{Roles: []string{"app", "reports"}}
	l.applyAccess()
	watches := map[*machine]clientv3.WatchChan{}
	for m, c := range readers {
		watches[m] = l.watchReport(m, c)
	}
	l.members[0].ctl("put", reportKey, "permitted")
	for m, watch := range watches {
		response, _ := l.receive(m, watch)
		l.must(require(len(response.Events) == 1, "the watch at %s has got %+v", m.name, response))
	}

	l.members[0].ctl("user", "add", "stray", "--no-password") // which the file lacks
	delete(l.access.Roles, "reports")
	l.access.Users["guest"] = user{Roles: []string{"guest"}}
	l.access.Users["web"] = user{Roles: []string{"app"}}
	l.applyAccess()
	l.members[0].ctl("put", reportKey, "forbidden")
	for m, c := range readers {
		if m != l.site {
			l.violated("after the loss of the permission, "+m.name, l.checkDenied(c))
		}
	}
	for m, watch := range watches {
		response, open := l.receive(m, watch) // etcd's client hides the reason of a cancellation
		l.must(require(!open, "the watch at %s is not canceled, and has got %v", m.name, response.Events))
	}
	l.violated("after the loss of the permission, the second site", l.checkDenied(readers[l.site]))
	l.awaitClients()
}

func (l *life) checkDenied(c *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(l.t.Context(), requestTimeout)
	defer cancel()
	_, err := c.Get(ctx, reportKey)
	return require(errors.Is(err, rpctypes.ErrPermissionDenied), "a read is not denied: %v", err)
}

// watchReport waits until a client may read the report, and returns its open watch.
func (l *life) watchReport(m *machine, c *clientv3.Client) clientv3.WatchChan {
	l.awaitRequest(m.name+" permits a read", func(ctx context.Context) error { return errorOf(c.Get(ctx, reportKey)) })
	watch := c.Watch(l.t.Context(), reportKey, clientv3.WithCreatedNotify())
	response, _ := l.receive(m, watch)
	l.must(require(response.Created && response.Err() == nil, "%s refuses a watch: %v", m.name, response.Err()))
	return watch
}

func (l *life) receive(m *machine, watch clientv3.WatchChan) (response clientv3.WatchResponse, open bool) {
	select {
	case response, open = <-watch:
	case <-time.After(patience):
		l.must(fmt.Errorf("the watch at %s stays silent", m.name))
	}
	return response, open
}

func (l *life) connectTeam(m *machine) *clientv3.Client {
	return l.connect(l.outsideTLS(l.corp.Client(l.t, teamUser, oneYear).Pair()), m.host+clientPort)
}

// reachQuota follows "A team at its quota". It doubles the quota that the cluster has kept since
// an earlier event, and returns to the first one before the disks would notice.
func (l *life) reachQuota() {
	defer l.forbidDisruptions()()
	if l.access.Quotas[teamPrefix] > 4*teamQuota {
		l.access.Quotas[teamPrefix] = teamQuota
		l.applyAccess()
	}
	first, _, _ := l.shuffled()
	l.fillQuota(first)
	l.awaitLimitReported(teamPrefix)
	var clients []*clientv3.Client
	for _, m := range l.members {
		c := l.connectTeam(m)
		defer c.Close()
		clients = append(clients, c)
		err := l.putAsTeam(c, "small", 1)
		l.violated(m.name, require(errors.Is(err, rpctypes.ErrNoSpace), "a put at the quota is not refused: %v", err))
	}
	ctx, cancel := context.WithTimeout(l.t.Context(), requestTimeout)
	defer cancel()
	l.must(errorOf(clients[0].Get(ctx, teamPrefix+"0")))
	l.must(errorOf(clients[0].Delete(ctx, teamPrefix+"0")))
	l.awaitClients()

	l.access.Quotas[teamPrefix] = 2 * max(l.access.Quotas[teamPrefix], l.quotaUsed(first))
	l.applyAccess()
	for i, c := range clients {
		l.members[i].revision() // after which it has the new quota
		l.must(l.putAsTeam(c, "small", 1))
	}
	l.awaitLimitLifted()
	first.ctl("del", teamPrefix, "--prefix")
}

// fillQuota puts new keys, which no history compaction frees, until the quota refuses one. A
// single writer has no other put in flight, so it exceeds the quota by less than one value.
func (l *life) fillQuota(m *machine) {
	const size = 64 << 10
	c, quota := l.connectTeam(m), l.access.Quotas[teamPrefix]
	defer c.Close()
	for written := int64(0); ; written += size {
		err := l.putAsTeam(c, fmt.Sprint(written/size), size)
		if errors.Is(err, rpctypes.ErrNoSpace) {
			used := l.quotaUsed(m) // with the history of an earlier event
			l.must(require(used >= quota, "a put is refused at %d bytes, below the quota of %d", used, quota))
			return
		}
		l.must(err)
		l.must(require(written < quota, "a put has passed at %d bytes, above the quota of %d", written, quota))
	}
}

func (l *life) quotaUsed(m *machine) int64 {
	return m.awaitLeader().limit(admin.LimitUse_QUOTA).GetUsed()
}

func (l *life) putAsTeam(c *clientv3.Client, key string, size int) error {
	ctx, cancel := context.WithTimeout(l.t.Context(), requestTimeout)
	defer cancel()
	return errorOf(c.Put(ctx, teamPrefix+key, string(randomBytes(size))))
}

// reachRate lets the team send four times its rate to one member. Its writes must wait, not fail.
func (l *life) reachRate() {
	defer l.forbidDisruptions()()
	m, _, _ := l.shuffled()
	c := l.connectTeam(m)
	defer c.Close()
	var written atomic.Int64
	// The result of measure reports whether the team has since written more than its rate permits.
	// One second's worth passes at once, and one write may have been in flight.
	measure := func() (exceeds func() bool) {
		began, before := time.Now(), written.Load()
		return func() bool { return float64(written.Load()-before) > teamRate*(time.Since(began).Seconds()+1)+1 }
	}
	exceeds := measure()
	stop := l.repeat(time.Second/(4*teamRate), func(context.Context) {
		l.violated("the team", l.putAsTeam(c, "small", 1))
		written.Add(1)
	})
	l.awaitLimitReported(teamRole)
	l.awaitClients()
	l.must(require(!exceeds(), "the team has exceeded its rate with %d writes", written.Load()))

	l.access.Roles[teamRole].Rate["writes"] = 100 * teamRate
	l.applyAccess()
	exceeds = measure()
	l.await("the team writes faster", func() error { return require(exceeds(), "it keeps its former rate") })
	l.awaitLimitLifted()
	stop()
	l.access.Roles[teamRole].Rate["writes"] = teamRate
	l.applyAccess()
}

// awaitLimitReported waits until status on each member and the alert name a prefix or a role.
func (l *life) awaitLimitReported(subject string) {
	for _, m := range l.members {
		m.awaitFinding(func(f doctor.Finding) bool {
			return f.Check == "limit" && strings.Contains(f.What, subject+" has reached")
		})
	}
	l.prometheus.awaitAlert("CleatTeamAtLimit", fmt.Sprintf("subject=%q", subject))
}

// awaitLimitLifted waits until nothing reports the team. No other alert may have fired for it.
func (l *life) awaitLimitLifted() {
	l.await("nothing reports the team", func() error {
		return errors.Join(l.checkStatus(), l.prometheus.checkQuiet("firing", 0))
	})
	l.checkNoAlertFired("CleatTeamAtLimit", "CleatTeamNearLimit")
}
