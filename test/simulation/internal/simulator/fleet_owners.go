// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// A founding and a login give a data directory a new owner. A failed attempt
// is cheap, so the faults of an applicant hit one sync after the other.

const (
	ruleDurableIdentity = "an identity is durable before it is used"
	ruleReplacedStops   = "a member that the next start replaces acknowledges no write"
	ruleRestarts        = "a process that changes its owner restarts or exits"
	ruleStoreClosed     = "the store of a former member is closed before it moves"
	ruleNeedsNoKept     = "no start needs the kept data"
)

const loggedIn event = "logged in as an agent"

// diskErrors are those after which systemd must restart cleatd.
var diskErrors = []syscall.Errno{syscall.EIO, syscall.EUCLEAN, syscall.EBADMSG}

func namesDiskError(text string) bool {
	return slices.ContainsFunc(diskErrors, func(e syscall.Errno) bool { return strings.Contains(text, e.Error()) })
}

// isFinal reports whether an error leads to exit code 2.
func isFinal(err error) bool { return errors.Is(err, daemon.ErrConfig) }

// breakDisk injects a fault with which cleatd may exit, but not for good.
func (m *machine) breakDisk(f host.DiskFault) (heal func()) {
	m.logf("the disk fails: %v, path %q, only syncs: %t, once: %t", f.Fails, f.Path, f.SyncsOnly, f.Once)
	return together(m.Disk.Inject(f), m.excuse(func(err error) bool { return says(err, f.Fails.Error()) && !isFinal(err) }))
}

func (m *machine) has(path string) bool {
	_, err := os.Stat(m.path(path))
	return err == nil
}

// checkIdentity requires that a power loss would leave a file of an identity.
func (m *machine) checkIdentity(path string) {
	written, err := os.ReadFile(m.path(path))
	for name, synced := range m.Disk.Synced() {
		if err == nil && name == path && bytes.Equal(written, synced) {
			return
		}
	}
	m.cluster.failf(ruleDurableIdentity, "%s has not synced %s, or a folder above it", m, path)
}

// install founds a cluster on a machine without settings. Its first processes are killed, or meet
// a disk error.
func (a *applicant) install() {
	clear(a.settings)
	a.fleet.older = false
	for n := range a.IntN(5) {
		disarm := a.Disk.BeforeSync(1+n*n, anyPath, a.kill)
		a.startAndInit()
		disarm()
		a.kill()
	}
	if a.oneIn(2) {
		a.startOnFailingDisk()
	}
	a.startAndInit()
	a.require(a.serves(), ruleInitServes)
	a.checkIdentity("data/member.json")
}

// startAndInit returns false if the process neither serves nor exits.
func (a *applicant) startAndInit() bool {
	a.startOnce()
	if a.awaitExitOr(func() bool { return a.ready }) && a.process.Running() {
		_ = a.requestInit(new(admin.InitRequest)) // the process may exit meanwhile
	}
	return a.awaitExitOr(a.serves)
}

// startOnFailingDisk lets the syncs of some files fail, one sync later in each of a few starts.
func (a *applicant) startOnFailingDisk() {
	path := pick(a.dice, "stable.db", "stable.db", "data/raft/", "data/")
	for spared := range 4 {
		heal := a.breakDisk(host.DiskFault{Fails: pick(a.dice, diskErrors...), Path: path, SyncsOnly: true, Spares: spared})
		a.require(a.startAndInit(), ruleFailedStart)
		a.kill()
		heal()
	}
}

// prepareLogin returns a function that tries to make the machine an agent for a user.
func (a *applicant) prepareLogin(user string) (logIn func()) {
	token := a.insist("token", "create", "--client", user, "--uses", fmt.Sprint(maxLoginSyncs))
	request := &admin.LogInAgentRequest{Address: a.contact.machine.address(caPort), Token: token, Discard: true}
	return func() {
		a.logf("login: %v", a.callSocket(10*time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
			_, err := admin.NewAdminClient(conn).LogInAgent(ctx, request)
			return err
		}))
	}
}

// maxLoginSyncs is more than a login needs.
const maxLoginSyncs = 30

// logInAfterFailures repeats a login until it has taken effect.
func (a *applicant) logInAfterFailures() {
	former, logIn := a.member, a.prepareLogin("root")
	for n := 1; n < maxLoginSyncs && a.serves() && !a.has("data/agent"); n++ {
		heal := a.failSync(n, anyPath)
		logIn()
		heal()
	}
	time.Sleep(100 * time.Millisecond) // on the simulated clock
	if a.has("data/agent") && a.serves() && former.acknowledgesPut() {
		a.cluster.failf(ruleReplacedStops, "%s has the identity of an agent, and member %x goes on", a.machine, former.id)
	}
	a.checkNextStarts(former)
}

// acknowledgesPut writes to the machine, and reports whether this member has responded.
func (m *member) acknowledgesPut() (acknowledged bool) {
	_ = m.machine.callSocket(time.Second, func(ctx context.Context, conn *grpc.ClientConn) error { // it may be stopping
		r, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(healthKey)})
		acknowledged = err == nil && r.Header.MemberId == m.id
		return err
	})
	return acknowledged
}

// logInOnFailingDisk breaks some files from the login on, until the process has restarted
// or exited.
func (a *applicant) logInOnFailingDisk() {
	former, heal, stops := a.member, nothing, false
	f := host.DiskFault{Fails: pick(a.dice, diskErrors...), Path: a.cluster.plan.fleet.failingFiles, SyncsOnly: a.oneIn(2)}
	if f.Path == "" {
		f.Spares = a.IntN(joinWrites / 4)
	}
	go func() {
		stops = a.cluster.awaitFrom(loggedIn, a.process.Done(), a.machine)
		if stops {
			heal, a.ready = a.breakDisk(f), false
		}
	}()
	a.prepareLogin("root")()
	if !a.awaitExitOr(func() bool { return stops && a.ready }) && stops {
		a.cluster.failf(ruleRestarts, "%s does neither within %s", a.machine, stopTimeout)
	}
	if open := a.process.OpenFiles(); stops && slices.ContainsFunc(open, func(path string) bool { return strings.HasSuffix(path, "state/LOCK") }) {
		a.cluster.failf(ruleStoreClosed, "%s is an agent, and has %q open", a.machine, open)
	}
	a.KillAll()
	heal()
	a.checkNextStarts(former)
}

// checkNextStarts requires that the machine starts after a login, keeps its former data,
// and does not depend on that.
func (a *applicant) checkNextStarts(former *member) {
	a.restart()
	a.require(a.serves(), ruleRecovers)
	if !a.holdsData(former.id) {
		a.cluster.failf(ruleKept, "%s has deleted the data of member %x", a.machine, former.id)
	}
	a.checkKept()
	if a.has("data/kept") && a.oneIn(2) {
		defer a.breakDisk(host.DiskFault{Fails: pick(a.dice, diskErrors...), Path: "data/kept"})()
		a.restart()
		a.require(a.serves(), ruleNeedsNoKept)
	}
}

// changeUser logs an agent in as another user, which also deletes the first identity. Each
// attempt crashes a few syncs later than the previous one, and the agent must start again.
func (a *applicant) changeUser() {
	logIn := a.prepareLogin("successor")
	for n := 1 + a.IntN(4); n < maxLoginSyncs && a.serves(); n += 2 + a.IntN(4) {
		disarm := a.Disk.BeforeSync(n, anyPath, pick(a.dice, a.kill, a.PowerOff))
		logIn()
		disarm()
		if a.serves() {
			return
		}
		a.restart()
		a.require(a.serves(), ruleRecovers)
	}
}
