// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/admin"
)

// backupActions has the function of each event on a site. Unlike those in actions, each
// must succeed, so that the test knows what the cluster has. No check comes between events
// that are joined by "+".
var backupActions = map[string]any{
	"form": (*site).form,

	"write":       (*site).write,
	"add-user":    (*site).addUser,
	"delete-user": (*site).deleteUser,
	"revoke":      (*site).revoke,

	"start":      func(s *site, m *machine) { s.start(m) },
	"stop":       func(s *site, m *machine) { s.stop(m) },
	"kill":       func(_ *site, m *machine) { m.kill() },
	"wipe":       (*site).wipe,
	"lead":       (*site).lead,
	"boot":       (*site).boot,
	"shutdown":   (*site).shutdown,
	"power-loss": func(s *site) { s.powerLoss() },
	"unmount":    (*site).unmount,
	"mount":      (*site).mount,

	"recipient":  (*site).setRecipient,
	"recipients": (*site).setRecipients,
	"mistype":    (*site).mistype,

	"archived": (*site).awaitArchived,
	"mark":     (*site).mark,
	"snapshot": (*site).saveSnapshot,

	"drill":          func(s *site) { s.rehearse(nil, "").kill() },
	"careless-drill": (*site).drillCarelessly,
	"restore":        (*site).restore,
	"recover":        (*site).recover,
	"rejoin":         (*site).rejoin,
}

// parseBackupEvent returns the function that runs an event such as "write + kill a".
func parseBackupEvent(event string) (func(*site), error) {
	if first, rest, joined := strings.Cut(event, " + "); joined {
		do, err := parseBackupEvent(first)
		next, nextErr := parseBackupEvent(rest)
		return func(s *site) { do(s); next(s) }, errors.Join(err, nextErr)
	}
	name, rest, _ := strings.Cut(event, " ")
	args := strings.Fields(rest)
	var want int
	var run func(*site)
	switch do := backupActions[name].(type) {
	case func(*site):
		want, run = 0, do
	case func(*site, string):
		want, run = 1, func(s *site) { do(s, args[0]) }
	case func(*site, *machine):
		want, run = 1, func(s *site) { do(s, s.machine(args[0])) }
	case func(*site, *machine, string):
		want, run = 2, func(s *site) { do(s, s.machine(args[0]), args[1]) }
	}
	if run == nil || len(args) != want {
		return nil, fmt.Errorf("%q is not an event", event)
	}
	return run, nil
}

// form creates a cluster of "one" member or of "three", and waits for its first backup.
func (s *site) form(size string) {
	s.production = s.all()[:map[string]int{"one": 1, "three": 3}[size]]
	if size == "three" {
		for _, m := range s.production {
			m.electionTimeout = "2s" // every event needs a leader, also on a starved machine
		}
	}
	s.setRecipients("first")
	founder := s.production[0]
	founder.launch()
	founder.found()
	_, revision := founder.items()
	s.succeed(founder, restored{revision: revision})
	key, err := os.ReadFile(filepath.Join(founder.dataDir(), "pki", "cluster.key"))
	s.must(err)
	s.must(os.WriteFile(s.path("cluster.key"), key, 0o600))
	s.issue()
	s.issue()
	s.write()
	s.rejoin()
	s.awaitArchived()
}

// succeed begins the history of the new cluster on a machine. It forgets the revocations
// that the cluster lacks, which the caller has checked.
func (s *site) succeed(m *machine, r restored) {
	s.eventually("machine "+m.label+" accepts certificates", func() error {
		if len(s.valid) == 0 {
			return nil
		}
		return m.readAs(s.valid[0])
	})
	s.revoked = slices.DeleteFunc(s.revoked, func(r *revocation) bool { return !m.rejects(r.dir) })
	for _, each := range s.revoked {
		each.changes = len(r.changes)
	}
	s.branched = s.branched || r.skipsHistories
	s.histories = append(s.histories, &history{
		cluster: identityOf(m.dataDir()).Cluster, changes: r.changes, inherited: len(r.changes),
		stored: map[*machine]int{m: len(r.changes)}, promised: -1,
	})
	s.seeRevision(r.revision)
	s.note("cluster %s begins with %d changes at revision %d", s.current().cluster, len(r.changes), r.revision)
}

func (s *site) newName(prefix string) string {
	s.names++
	return fmt.Sprint(prefix, "-", s.names)
}

// acknowledge repeats a call until it succeeds, or its error shows that an earlier attempt has.
func (s *site) acknowledge(what string, repeated error, do func(context.Context, *grpc.ClientConn) error) {
	s.eventually(what, func() error {
		_, err := call(s.member(), patience, func(ctx context.Context, conn *grpc.ClientConn) (any, error) { return nil, do(ctx, conn) })
		if errors.Is(err, repeated) {
			return nil
		}
		return err
	})
	s.note("%s is acknowledged", what)
}

// write creates a key. An attempt that has timed out cannot add a revision later.
func (s *site) write() {
	key, revision := []byte(s.newName("write")), int64(0)
	s.acknowledge(string(key), nil, func(ctx context.Context, conn *grpc.ClientConn) error {
		get := &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestRange{RequestRange: &etcdserverpb.RangeRequest{Key: key}}}
		put := &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: &etcdserverpb.PutRequest{Key: key, Value: []byte(valueOf(string(key)))}}}
		missing := &etcdserverpb.Compare{Key: key, TargetUnion: &etcdserverpb.Compare_Version{}}
		r, err := etcdserverpb.NewKVClient(conn).Txn(ctx, &etcdserverpb.TxnRequest{
			Compare: []*etcdserverpb.Compare{missing}, Success: []*etcdserverpb.RequestOp{put}, Failure: []*etcdserverpb.RequestOp{get},
		})
		revision = r.GetHeader().GetRevision()
		return err
	})
	s.seeRevision(revision)
	s.record(change{item: string(key), revision: revision})
}

func (s *site) addUser() {
	name := s.newName("user")
	s.acknowledge(name, rpctypes.ErrGRPCUserAlreadyExist, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := etcdserverpb.NewAuthClient(conn).UserAdd(ctx, &etcdserverpb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}})
		return err
	})
	s.record(change{item: name})
}

// deleteUser deletes a user, which it adds first if there is none.
func (s *site) deleteUser() {
	first := func() string { return s.current().items(len(s.current().changes))[0] } // users sort before keys
	if !strings.HasPrefix(first(), "user") {
		s.addUser()
	}
	name := first()
	s.acknowledge("the deletion of "+name, rpctypes.ErrGRPCUserNotFound, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := etcdserverpb.NewAuthClient(conn).UserDelete(ctx, &etcdserverpb.AuthUserDeleteRequest{Name: name})
		return err
	})
	s.record(change{item: name, deleted: true})
}

func (s *site) issue() {
	name := s.newName("client")
	s.eventually(name+" is issued", func() error {
		_, err := s.member().ctl("cert", "issue", name, "--out", s.path(name), "--force")
		return err
	})
	s.valid = append(s.valid, s.path(name))
}

// revoke revokes the newest certificate, and issues the next one. It names the file,
// because a restored cluster may have no record of it.
func (s *site) revoke() {
	dir := s.valid[len(s.valid)-1]
	s.valid = s.valid[:len(s.valid)-1]
	s.issue()
	s.eventually("a certificate is revoked", func() error {
		_, err := s.member().ctl("cert", "revoke", filepath.Join(dir, filepath.Base(dir)+".crt"))
		return err
	})
	s.note("%s is revoked", filepath.Base(dir))
	s.record(change{})
	s.revoked = append(s.revoked, &revocation{dir: dir, changes: len(s.current().changes)})
}

func (s *site) start(m *machine) {
	if !m.runs() && slices.Contains(s.members(), m) {
		m.launch()
		s.current().mistyped = s.current().mistyped || s.agreesOnWrong()
	}
}

func (s *site) boot() {
	for _, m := range s.production {
		s.start(m)
	}
}

// stop waits for a clean stop, however long it takes.
func (s *site) stop(m *machine) {
	m.signal(syscall.SIGTERM)
	s.eventually("machine "+m.label+" stops", func() error {
		if m.runs() {
			return errors.New("it runs")
		}
		return nil
	})
}

// stopTimedOut is what a starved member logs if it gives up on its last piece.
var stopTimedOut = regexp.MustCompile(`lacks the last changes.*deadline exceeded`)

// shutdown stops the members one by one, as in the first step of a restore. That promises
// all changes, if they can write to the target.
func (s *site) shutdown() {
	complete := len(s.serving()) > 0 && !s.unmounted && !s.current().mistyped
	for _, m := range s.production {
		logged := len(m.log())
		s.stop(m)
		complete = complete && !stopTimedOut.MatchString(m.log()[logged:])
	}
	if complete {
		s.promise(len(s.current().changes))
	}
}

func (s *site) wipe(m *machine) {
	m.kill()
	s.must(os.RemoveAll(m.dataDir()))
	delete(s.current().stored, m)
}

// lead transfers the leadership to a member.
func (s *site) lead(m *machine) {
	s.eventually("machine "+m.label+" leads", func() error {
		status, err := m.status()
		if err != nil || status.GetRaft().GetLeader() == status.GetMemberId() {
			return err
		}
		for _, leader := range s.serving() {
			if identityOf(leader.dataDir()).Member == hex(status.GetRaft().GetLeader()) {
				_, err = leader.ctl("move-leader", hex(status.GetMemberId()))
			}
		}
		return errors.Join(errors.New("it follows"), err)
	})
}

// unmount makes the target unreachable for the members, but not for restores.
func (s *site) unmount() { s.linkMount("identity.txt") }

func (s *site) mount() { s.linkMount("disk") }

func (s *site) linkMount(to string) {
	s.must(os.Symlink(to, s.path("mount.new")))
	s.must(os.Rename(s.path("mount.new"), s.path("mount")))
	s.unmounted = to != "disk"
}

// setRecipient gives a machine the "first" or the "second" recipient, whose identities the
// operator has, a "wrong" one, "none", or no such setting ("omitted").
func (s *site) setRecipient(m *machine, name string) {
	s.recipient[m], m.settings = name, s.backupSettings(name)
	if !m.runs() {
		return
	}
	s.current().mistyped = s.current().mistyped || s.agreesOnWrong()
	m.writeSettings()
	s.eventually("machine "+m.label+" reloads", func() error {
		_, err := call(m, patience, func(ctx context.Context, conn *grpc.ClientConn) (*admin.ReloadResponse, error) {
			return admin.NewAdminClient(conn).Reload(ctx, &admin.ReloadRequest{})
		})
		return err
	})
}

func (s *site) setRecipients(name string) {
	for _, m := range s.production {
		s.setRecipient(m, name)
	}
}

func (s *site) backupSettings(recipient string) string {
	text := fmt.Sprintf("continuous-backup-to = %q\ncontinuous-backup-every = \"1s\"\n", s.path("mount/backups"))
	if recipient != "omitted" {
		text += fmt.Sprintf("backup-recipients = [%q]\n", s.recipients[recipient])
	}
	return text
}

// mistype gives a member the wrong recipient until the target has a new object, and corrects
// it by a "reload" or after a "kill". A kill usually leaves a piece without its base.
func (s *site) mistype(m *machine, end string) {
	right := s.recipient[m]
	s.lead(m)
	s.write()
	before := len(s.objects())
	s.setRecipient(m, "wrong")
	for deadline := time.Now().Add(patience); len(s.objects()) == before && time.Now().Before(deadline); {
		<-time.After(100 * time.Microsecond)
	}
	if end == "kill" {
		m.kill()
	}
	s.setRecipient(m, right)
}

// awaitArchived waits until status says that no write would be lost.
func (s *site) awaitArchived() {
	s.sync()
	s.eventually("the backup has all changes", func() error {
		complete, err := s.readPromise()
		if err == nil && !complete {
			return errors.New("writes would be lost")
		}
		return err
	})
}

// mark notes the present moment for a later restore. Times are exact to about a second, so
// it first waits for the backup, or in an outage for some seconds in which the cluster works.
func (s *site) mark() {
	if s.unmounted {
		for range 30 {
			s.sync()
			<-time.After(100 * time.Millisecond)
		}
	} else {
		s.awaitArchived()
	}
	awaitNextSecond() // the time in the name of the last object is rounded up
	s.moment = s.now()
}

func (s *site) now() *moment {
	h := s.current()
	return &moment{history: h, length: len(h.changes), revision: h.revision, time: time.Now()}
}

// saveSnapshot saves a snapshot beside the chains.
func (s *site) saveSnapshot() {
	s.sync()
	s.snapshot = s.now()
	s.eventually("a snapshot is saved", func() error {
		_, err := call(s.member(), 10*patience, func(ctx context.Context, conn *grpc.ClientConn) (any, error) {
			stream, err := admin.NewBackupClient(conn).Save(ctx, &admin.SaveBackupRequest{})
			for err == nil && s.snapshot.file == "" {
				var progress *admin.BackupProgress
				progress, err = stream.Recv()
				if progress.GetBackup() != nil {
					s.snapshot.file = filepath.Join(s.target(), filepath.Base(progress.Backup.Name))
				}
			}
			return nil, err
		})
		return err
	})
}

// drillCarelessly restores on an empty machine with production's settings, and lets that
// cluster save a write of its own in the target.
func (s *site) drillCarelessly() {
	m := s.rehearse(nil, s.backupSettings("first"))
	s.branched = true
	s.eventually("the drill writes", func() error { return m.put("drill") })
	s.current().drills = append(s.current().drills, identityOf(m.dataDir()).Cluster)
	s.note("the drill is cluster %s", identityOf(m.dataDir()).Cluster)
	_ = poll(patience, func() error { // no rule needs its backup
		status, err := m.status()
		if c := status.GetBackups().GetContinuous(); c.GetRevision() == 0 || c.GetExposure().AsDuration() > 0 {
			return errors.Join(errors.New("the drill has no backup"), err)
		}
		return nil
	})
	m.kill()
}

func awaitNextSecond() { <-time.After(time.Until(time.Now().Truncate(time.Second).Add(time.Second))) }

// restore replaces production by a cluster on one machine, with the "latest" state, that of
// the last mark by its "time" or "revision", or that of the last snapshot, without --at
// ("snapshot") or with it ("snapshot-at"). It kills the members that still run.
func (s *site) restore(m *machine, kind string) {
	s.powerLoss()
	r := s.latest()
	if kind != "latest" {
		r = s.earlier(kind)
	}
	s.succeed(m, s.restoreOn(m, m, r))
}

// recover makes a member a cluster of one, and kills the others.
func (s *site) recover(m *machine) {
	s.powerLoss()
	old := s.current()
	s.forceRecovery(m)
	m.launch()
	items, revision := m.items()
	n := old.match(items, len(old.changes))
	if n < old.stored[m] {
		s.t.Fatalf("the recovered member has %v, but had %v", items, old.items(old.stored[m]))
	}
	s.checkRevoked(m, slices.DeleteFunc(slices.Clone(s.revoked), func(r *revocation) bool { return r.changes > old.stored[m] }))
	s.succeed(m, restored{changes: slices.Clone(old.changes[:n]), revision: revision})
}

// rejoin joins the other machines of production to the current cluster.
func (s *site) rejoin() {
	for _, m := range s.production {
		if slices.Contains(s.members(), m) {
			continue
		}
		by := s.member()
		s.eventually("machine "+m.label+" joins", func() error {
			if slices.Contains(s.members(), m) {
				return nil
			}
			line, err := by.ctl("invite")
			if err != nil {
				return err
			}
			return m.cleatd("join", append([]string{"--discard"}, strings.Fields(line)[2:]...)...)
		})
		s.start(m)
		s.eventually("machine "+m.label+" votes", func() error {
			status, err := m.status()
			if status.GetRaft().GetLeader() == 0 || status.GetRaft().GetLearner() {
				return errors.Join(errors.New("it has no leader or is a learner"), err)
			}
			return nil
		})
	}
}
