// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// actions has the function of each event. Its parameters are the event's arguments.
// An error is an outcome, not a failure of the test.
var actions = map[string]any{
	"on-removal": func(f *fleet, value string) { f.onRemoval = value },
	"configure":  (*fleet).configure,

	"start":      (*machine).start,
	"stop":       (*machine).stop,
	"kill":       (*machine).kill,
	"boot":       (*fleet).boot,
	"power-loss": (*fleet).powerLoss,
	"swap":       (*machine).swap,
	"renumber":   (*fleet).renumber,

	"image":     (*machine).image,
	"revert":    (*machine).revert,
	"lose-raft": (*machine).loseRaft,
	"wipe":      (*machine).wipe,
	"clone":     (*machine).clone,
	"twin":      (*machine).twin,

	"init":             (*machine).initAgain,
	"write":            (*machine).write,
	"reload":           (*machine).reload,
	"remove":           (*machine).removeAt,
	"invite":           (*machine).inviteBy,
	"invite-reloading": (*machine).inviteReloading,
	"repair":           (*fleet).repair,
	"recover":          (*machine).recoverRunning,
	"recover-stopped":  (*machine).recoverStopped,
	"backup":           (*machine).backup,
	"restore":          func(m *machine) error { return m.restore() },
	"restore-with-ca":  func(m *machine) error { return m.restore("--cluster-key", m.fleet.path("backup.key")) },

	"found":  func(m *machine) { m.found() },
	"admit":  (*machine).admitBy,
	"formed": (*fleet).awaitFormed,
	"settle": (*fleet).settle,
	"check":  (*fleet).checkClusters,
}

// parse returns the function that runs an event such as "remove a b".
func parse(event string) (func(*fleet) error, error) {
	name, rest, _ := strings.Cut(event, " ")
	args := strings.Fields(rest)
	var want int
	var run func(*fleet) error
	switch do := actions[name].(type) {
	case func(*fleet):
		want, run = 0, func(f *fleet) error { do(f); return nil }
	case func(*fleet, string):
		want, run = 1, func(f *fleet) error { do(f, args[0]); return nil }
	case func(*machine):
		want, run = 1, func(f *fleet) error { do(f.machine(args[0])); return nil }
	case func(*machine) error:
		want, run = 1, func(f *fleet) error { return do(f.machine(args[0])) }
	case func(_, _ *machine) error:
		want, run = 2, func(f *fleet) error { return do(f.machine(args[0]), f.machine(args[1])) }
	}
	if run == nil || len(args) != want {
		return nil, fmt.Errorf("%q is not an event", event)
	}
	return run, nil
}

// configure gives all machines the cluster token, and a join that names "all" founders
// or the "first". A machine reads them at its next start or reload.
func (f *fleet) configure(which string) {
	f.join = nil
	for _, label := range founders {
		if which == "all" || label == founders[0] {
			f.join = append(f.join, f.machine(label).host)
		}
	}
}

// start starts a machine unless it runs. A new one needs clone or twin first.
func (m *machine) start() {
	if m.runs() || !slices.Contains(founders, m.name) {
		return
	}
	id := identityOf(m.dataDir())
	isCopy := func(other *machine) bool { return other != m && identityOf(other.dataDir()) == id }
	if id != (identity{}) && slices.ContainsFunc(m.fleet.all(), isCopy) {
		m.fleet.checkWrites()
		m.fleet.excuse(survivesRollback(id.Cluster))
	}
	m.launch()
}

// boot starts all machines.
func (f *fleet) boot() {
	for _, m := range f.all() {
		m.start()
	}
}

// powerLoss kills all machines.
func (f *fleet) powerLoss() {
	for _, m := range f.all() {
		m.kill()
	}
}

// swap kills two machines and exchanges their addresses. join stays as it is.
func (m *machine) swap(other *machine) error {
	m.kill()
	other.kill()
	m.host, other.host = other.host, m.host
	return nil
}

// renumber kills all machines and gives them new addresses, in join too.
func (f *fleet) renumber() {
	f.powerLoss()
	f.join = slices.Clone(f.join)
	for _, m := range f.all() {
		host := f.newHost()
		if i := slices.Index(f.join, m.host); i >= 0 {
			f.join[i] = host
		}
		m.host = host
	}
}

// image copies the disk of a machine, which may run.
func (m *machine) image() {
	defer m.freeze()()
	m.fleet.copyDir(m.dataDir(), m.path(".image"))
}

// revert kills a machine and replaces its disk by its last image.
func (m *machine) revert() error {
	if !exists(m.path(".image")) {
		return errors.New("there is no image")
	}
	m.kill()
	m.fleet.checkWrites()
	m.fleet.copyDir(m.path(".image"), m.dataDir())
	m.noteNewDisk()
	m.fleet.excuse(survivesRollback(identityOf(m.dataDir()).Cluster))
	return nil
}

// loseRaft kills a machine and deletes its raft log.
func (m *machine) loseRaft() {
	m.kill()
	m.fleet.checkWrites()
	m.fleet.must(os.RemoveAll(filepath.Join(m.dataDir(), "raft")))
	m.fleet.excuse(survivesRollback(identityOf(m.dataDir()).Cluster))
}

// wipe kills a machine and deletes its data directory.
func (m *machine) wipe() {
	m.kill()
	m.fleet.checkWrites()
	m.fleet.must(os.RemoveAll(m.dataDir()))
	m.noteNewDisk()
	m.fleet.excuse(isHeld)
}

// clone gives a new machine the name and a copy of the disk of m.
func (m *machine) clone(to *machine) error {
	if err := m.twin(to); err != nil {
		return err
	}
	defer m.freeze()()
	m.fleet.copyDir(m.dataDir(), to.dataDir())
	to.noteNewDisk()
	return nil
}

// twin gives a new machine the name of m.
func (m *machine) twin(to *machine) error {
	if slices.Contains(founders, to.name) {
		return fmt.Errorf("machine %s is not new", to)
	}
	to.name = m.name
	return nil
}

// write puts a new key.
func (m *machine) write() error {
	f := m.fleet
	f.writes++
	key := fmt.Sprint("write-", f.writes)
	if err := m.put(key); err != nil {
		return err
	}
	f.acknowledged++
	f.protected = append(f.protected, key)
	f.note("%s is acknowledged", key)
	return nil
}

// reload has a machine read its settings, in whatever state it is.
func (m *machine) reload() error {
	m.writeSettings()
	err := m.awaitSocket()
	if err == nil {
		m.signal(syscall.SIGHUP)
	}
	return err
}

// awaitSocket waits until the process listens. SIGHUP could kill it before that.
func (m *machine) awaitSocket() error {
	return poll(patience, func() error {
		conn, err := net.Dial("unix", m.path(".sock"))
		if err == nil {
			return conn.Close()
		}
		if !m.runs() {
			return nil
		}
		return err
	})
}

// removeAt has another machine remove the member with the name of m.
func (m *machine) removeAt(at *machine) error {
	members, err := at.members()
	for _, member := range members {
		if member.Name == m.name {
			m.fleet.removed = append(m.fleet.removed, hex(member.ID))
			_, err := at.ctl("member", "remove", hex(member.ID))
			return err
		}
	}
	return errors.Join(fmt.Errorf("%s lists no member %s", at, m.name), err)
}

// inviteBy runs cleatctl invite on another machine, and join --discard on m.
func (m *machine) inviteBy(by *machine) error {
	line, err := by.ctl("invite")
	if err != nil {
		return err
	}
	_, err = m.ctl(append([]string{"join", "--discard"}, strings.Fields(line)[2:]...)...)
	return err
}

// admitBy repeats inviteBy until the machine has joined, or fails the test.
func (m *machine) admitBy(by *machine) error {
	testprocess.Eventually(m.fleet.t, "machine "+m.label+" joins", func() error {
		if identityOf(m.dataDir()).Cluster == identityOf(by.dataDir()).Cluster {
			return nil
		}
		return errors.Join(errors.New("it has not joined"), m.inviteBy(by))
	})
	return nil
}

// inviteReloading is inviteBy while both machines reload again and again.
func (m *machine) inviteReloading(by *machine) error {
	if err := errors.Join(m.awaitSocket(), by.awaitSocket()); err != nil {
		return err
	}
	var reloads sync.WaitGroup
	defer reloads.Wait()
	joined := make(chan struct{})
	defer close(joined)
	reloads.Go(func() {
		_ = poll(testprocess.Timeout, func() error {
			m.signal(syscall.SIGHUP)
			by.signal(syscall.SIGHUP)
			select {
			case <-joined:
				return nil
			default:
				return errors.New("the join is in flight")
			}
		})
	})
	return m.inviteBy(by)
}

func (m *machine) recoverRunning() error {
	defer m.noteNewHistory()
	_, err := m.ctl("recover", "--force-new-cluster")
	return err
}

// recoverStopped stops a machine and runs cleatd recover.
func (m *machine) recoverStopped() error {
	m.stop()
	defer m.noteNewHistory()
	return m.cleatd("recover", "--force-new-cluster")
}

// backup saves a snapshot and the cluster key in place of the fleet's last ones.
func (m *machine) backup() error {
	if _, err := m.ctl("snapshot", "save", "--consistency=s", m.fleet.path("backup.db")); err != nil {
		return err
	}
	key, err := os.ReadFile(filepath.Join(m.dataDir(), "pki", "cluster.key"))
	if err != nil {
		return err
	}
	return os.WriteFile(m.fleet.path("backup.key"), key, 0o600)
}

// restore wipes a machine and runs cleatd restore.
func (m *machine) restore(flags ...string) error {
	if !exists(m.fleet.path("backup.db")) {
		return errors.New("there is no backup")
	}
	m.wipe()
	defer m.noteNewHistory()
	return m.cleatd("restore", append(flags, m.fleet.path("backup.db"))...)
}

// repair acts as an operator would: it recovers a founder if no machine has a quorum,
// replaces the founders that have exited or wait, and invites those without a leader.
func (f *fleet) repair() {
	healthy := f.healthyOrRecovered()
	if healthy == nil {
		return
	}
	for _, label := range founders {
		switch m := f.machine(label); {
		case !m.runs():
			f.note("replacing %s: %v", m, m.replaceAt(healthy))
		case m.waits():
			f.note("replacing %s: %v", m, errors.Join(m.removeAt(healthy), m.inviteBy(healthy)))
		case m.isLeaderless():
			f.note("inviting %s: %v", m, m.inviteBy(healthy))
		}
	}
}

// healthyOrRecovered returns a machine that serves, or nil.
func (f *fleet) healthyOrRecovered() *machine {
	for _, m := range f.running() {
		if m.serves() == nil {
			return m
		}
	}
	for _, label := range founders {
		if m := f.machine(label); exists(filepath.Join(m.dataDir(), "raft")) {
			f.note("recovering %s: %v", m, m.recoverStopped())
			m.start()
			if poll(patience, m.serves) == nil {
				return m
			}
		}
	}
	return nil
}

func (m *machine) replaceAt(at *machine) error {
	err := m.removeAt(at)
	m.wipe()
	m.start()
	if len(m.fleet.join) > 0 {
		return err
	}
	return errors.Join(err, m.awaitSocket(), m.inviteBy(at))
}

func (m *machine) waits() bool {
	s, _ := m.status() // nil after an error
	return s.GetWaiting() != nil
}

func (m *machine) isLeaderless() bool {
	s, err := m.status()
	return err == nil && s.GetRaft().GetLeader() == 0
}

func (m *machine) serves() error {
	_, err := m.read(false)
	return err
}

// awaitServing fails the test unless a machine comes to serve reads.
func (m *machine) awaitServing() {
	testprocess.Eventually(m.fleet.t, "machine "+m.label+" serves", m.serves)
}

// awaitFormed fails the test unless the founders become voters of one cluster.
func (f *fleet) awaitFormed() {
	testprocess.Eventually(f.t, "the cluster forms", func() error {
		for _, label := range founders {
			if members, err := f.machine(label).members(); len(members) != len(founders) {
				return fmt.Errorf("%s lists %d members: %v", label, len(members), err)
			}
		}
		return f.unsettled()
	})
}

// settle gives the running members time to exit or to become voters with a leader.
func (f *fleet) settle() {
	if err := poll(patience, f.unsettled); err != nil {
		f.note("%v", err)
	}
}

func (f *fleet) unsettled() error {
	for _, m := range f.running() {
		s, err := m.status()
		if err != nil {
			return fmt.Errorf("%s does not respond: %w", m, err)
		}
		if s.GetWaiting() != nil && len(f.join) == 0 { // only an event can change that
			continue
		}
		if s.GetRaft().GetLeader() == 0 || s.GetRaft().GetLearner() {
			return fmt.Errorf("%s has no leader or is a learner", m)
		}
		if err := m.serves(); err != nil {
			return fmt.Errorf("%s does not serve: %w", m, err)
		}
	}
	return nil
}
