// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/ctl/undo"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// undoer runs undo on a member, with a temporary directory of its own.
type undoer struct {
	member
	t      *testing.T
	tmpdir string
}

func startUndoer(t *testing.T, lines ...string) undoer {
	t.Helper()
	u := undoer{startTimed(t), t, t.TempDir()}
	u.do(lines...)
	return u
}

func (u undoer) do(lines ...string) {
	u.t.Helper()
	for _, line := range lines {
		u.must(u.t, line)
	}
}

func (u undoer) connect() *clientv3.Client {
	client := store{t: u.t, flags: []string{"--endpoints=unix://" + u.Socket()}}.client()
	u.t.Cleanup(func() { _ = client.Close() })
	return client
}

func (u undoer) save() string {
	path := filepath.Join(u.t.TempDir(), "backup.db")
	u.do("snapshot save " + path)
	return path
}

// compact writes another key, and discards all earlier revisions.
func (u undoer) compact() {
	u.t.Helper()
	client := u.connect()
	response, err := client.Put(u.t.Context(), "compacted", "")
	if err == nil {
		_, err = client.Compact(u.t.Context(), response.Header.Revision)
	}
	if err != nil {
		u.t.Fatal(err)
	}
}

func (u undoer) command(line string) *exec.Cmd {
	command := exec.Command(program(u.t, cleatctl), strings.Fields("undo "+line)...)
	command.Env = append(command.Environ(), "TMPDIR="+u.tmpdir)
	if !strings.Contains(line, "--endpoints") {
		command.Args = append(command.Args, "--socket="+u.Socket())
	}
	return command
}

// expect runs an undo, which must print each text and leave no file.
func (u undoer) expect(line string, succeeds bool, texts ...string) {
	u.t.Helper()
	out, err := u.command(line).CombinedOutput()
	for _, text := range texts {
		if (err == nil) != succeeds || !strings.Contains(string(out), text) {
			u.t.Errorf("undo %s: %v, want %q in\n%s", line, err, text, out)
		}
	}
	u.expectNoFile("*")
}

func (u undoer) expectNoFile(pattern string) {
	u.t.Helper()
	if left, _ := filepath.Glob(filepath.Join(u.tmpdir, pattern)); len(left) > 0 {
		u.t.Errorf("%s remain", left)
	}
}

func (u undoer) expectKeys(want string) {
	u.t.Helper()
	if got := strings.Join(strings.Fields(u.must(u.t, "get --prefix /")), " "); got != want {
		u.t.Errorf("the keys are %q, want %q", got, want)
	}
}

func TestUndoFrom_NeedsNoHistory(t *testing.T) {
	t.Parallel()
	u := startUndoer(t, "put /app/a 1", "put /app/b 2", "put /app/same 3", "put /app/old 4", "del /app/old")
	backup := u.save()
	from := "--prefix /app/ --from " + backup
	u.do("del /app/a", "put /app/b 22", "put /app/c 5", "put /app/same 3", "put /other 6")
	u.compact()
	u.expect("--prefix /app/ --to 5", false, "add --from BACKUP")
	u.expect(from, false, "use --yes")
	u.expect(from+" --dry-run", true, "Back to revision 6", backup, "revision 6 deleted 1 key: to undo that too, use --to 5",
		"1 deleted since and restored, 1 changed since and reverted, 1 added since and deleted")
	u.expect(from+" --to 99 --yes", false, "give --to one from", "see above")
	u.expect("/other --yes --from "+backup, false, "the backup has none of these keys")
	u.expect("k --from /nonexistent --yes", false, "/nonexistent")
	u.expectKeys("/app/b 22 /app/c 5 /app/same 3 /other 6")
	u.expect(from+" --match /[ac]$ --yes", true, "Put back 2 keys", "--to 12 without --from takes that back")
	u.expectKeys("/app/a 1 /app/b 22 /app/same 3 /other 6")
	u.expect(from+" --to 5 --yes --json", true, `"to":{"revision":5,"time":"`, `"restored":1,"reverted":1,"deleted":0`)
	u.expectKeys("/app/a 1 /app/b 2 /app/old 4 /app/same 3 /other 6")
	u.expect(from+" --to 5", true, "Nothing to undo")
}

// The order of creation is neither that of the keys nor that of their last changes.
func TestUndo_WritesInTheOrderOfCreation(t *testing.T) {
	t.Parallel()
	for _, source := range []string{"history", "backup"} {
		u := startUndoer(t, "put /registry/c 1", "put /registry/a 1", "put /registry/d 1", "put /registry/b 1", "put /registry/c 2")
		line := "--prefix / --yes --max-txn-ops 1 --to 6"
		if source == "backup" {
			line += " --from " + u.save()
		}
		u.do("del --prefix /", "put /registry/a again", "put /2 1", "put /1 1", "put /3 1", "put /2 2")
		u.expect(line, true, "stop every kube-controller-manager", "Put back 7 keys in 7 transactions; --to 12")
		if t.Failed() {
			return // the watch would wait
		}
		var written []string
		for response := range u.connect().Watch(t.Context(), "/", clientv3.WithPrefix(), clientv3.WithRev(13)) {
			for _, e := range response.Events {
				written = append(written, string(e.Kv.Key))
			}
			if len(written) == 7 {
				break
			}
		}
		if got, want := strings.Join(written, " "), "/registry/c /registry/a /registry/d /registry/b /3 /1 /2"; got != want {
			t.Errorf("from the %s, the undo wrote %s, want %s", source, got, want)
		}
	}
}

func TestUndoFrom_ChoosesAmongHistories(t *testing.T) {
	t.Parallel()
	target, data := t.TempDir(), filepath.Join(testprocess.TempDir(t), "data")
	old := undoer{startCleatd(t, plaintextBackups, "--backup-to="+target), t, t.TempDir()}
	old.do("put /k old", "backup now")
	old.Stop()
	mustRun(t, cleatd, "restore", target, "--data-dir="+data, "--at=2")
	u := undoer{startCleatd(t, plaintextBackups, "--backup-to="+target, "--data-dir="+data), t, t.TempDir()}
	u.do("put /k new", "backup now", "put /k bad")
	u.expect("/k --yes --to 2 --from "+target, true, "Put back 1 key")
	u.expectKeys("/k old")
	u.do("put /k new", "backup now", "put /other 1")
	u.expect("/k --yes --from "+target, true, "Nothing to undo")
}

// Both clusters have the same revisions with other values, and share leases as after a restore.
func TestUndoFrom_ComparesValuesAndLeavesLeasesAlone(t *testing.T) {
	t.Parallel()
	start := func(value string) undoer {
		u := startUndoer(t)
		for _, id := range []int64{7, 8} {
			if _, err := pb.NewLeaseClient(u.connect().ActiveConnection()).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: id, TTL: 3600}); err != nil {
				t.Fatal(err)
			}
		}
		u.do("put /plain "+value, "put /attached --lease 7 "+value, "put /deleted --lease 7 "+value, "put /revoked --lease 8 "+value)
		return u
	}
	backup, u := start("theirs").save(), start("ours")
	u.do("del /deleted", "lease revoke 8", "put /added --lease 7 ours")
	u.expect("--prefix / --yes --from "+backup, true, "Leaving alone 4 keys", "Put back 1 key")
	u.expectKeys("/added ours /attached ours /plain theirs")
	u.expect("/added --yes --from "+backup, true, "Leaving alone 1 key that has", "Nothing to undo")
}

// The tenant's /config is web/config, and not the backup's /config.
func TestUndoFrom_RefusesAnAgentsNamespace(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run programs as other users")
	}
	t.Parallel()
	dir := testprocess.TempDir(t)
	m, agent := startWithCA(t), startWaiting(t, "--data-dir="+dir+"/agent", "--socket="+dir+"/s")
	agent.must(t, m.createToken(t, "--client alice")+" --agent")
	agent.must(t, m.createToken(t, "--client web")+" --agent --for 60234 --namespace web")
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	command := exec.Command(program(t, cleatctl), "--socket="+dir+"/s", "undo", "/config", "--from", "backup.db")
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 60234, Gid: 60234}}
	if out, err := command.CombinedOutput(); err == nil || !strings.Contains(string(out), "limits you to a namespace") {
		t.Errorf("%v: %s", err, out)
	}
}

func TestUndoFrom_WritesAsTheCaller(t *testing.T) {
	t.Parallel()
	u := startUndoer(t, "put /app/a 1", "put /app/b 2", "put /other 3")
	alice := fmt.Sprintf(" --yes --from %s --endpoints=%s %s", u.save(), u.client, strings.Join(u.issue(t), " "))
	u.do("del --prefix /", "role add app", "role grant-permission app read /app/ --prefix", "role grant-permission app readwrite /app/a",
		"user add --no-password alice", "user grant-role alice app", "user add root:root", "user grant-role root root", "auth enable")
	u.expect("/other"+alice, false, "permission denied")
	u.expect("--prefix /app/ --max-txn-ops 1"+alice, false, "permission denied", "1 of 2 keys are back: run the command with --to 4 and the same --from")
	u.expectKeys("/app/a 1")
}

// At the question no file has a name, so no signal can leave one.
func TestUndoFrom_ChecksForChangesAfterTheQuestion(t *testing.T) {
	t.Parallel()
	u := startUndoer(t, "put /app/a 1", "put /app/b 2")
	from := "--prefix /app/ --from " + u.save()
	for _, c := range []struct{ flags, meanwhile, printed, keys string }{
		{"", "del /app/b", `changed since the difference was read: "/app/b"`, ""},
		{" --force", "put /app/a theirs", "Put back 2 keys in", "/app/a 1 /app/b 2"},
		{"", "put other 1", "Put back 1 key in", "/app/a 1 /app/b 2"},
	} {
		u.do("del /app/a")
		keyboard, command := openTerminal(t), u.command(from+c.flags)
		command.Stdin = keyboard.input
		process := testprocess.Start(t, command)
		process.Await(t, "Type yes", 1)
		u.expectNoFile("*")
		u.do(c.meanwhile)
		u.compact()
		fmt.Fprintln(keyboard, "yes")
		process.Wait()
		if !strings.Contains(process.String(), c.printed) {
			t.Errorf("after %s: %s, want %q", c.meanwhile, process, c.printed)
		}
		u.expectKeys(c.keys)
	}
}

// keyboard writes to a terminal, which a program reads from input.
type keyboard struct {
	*os.File
	input *os.File
}

func openTerminal(t *testing.T) (k keyboard) {
	t.Helper()
	var err error
	k.File, err = os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = k.Close(), k.input.Close() })
	n, err := unix.IoctlGetInt(int(k.Fd()), unix.TIOCGPTN)
	if err = errors.Join(err, unix.IoctlSetPointerInt(int(k.Fd()), unix.TIOCSPTLCK, 0)); err == nil {
		k.input, err = os.OpenFile(fmt.Sprint("/dev/pts/", n), os.O_RDWR|unix.O_NOCTTY, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// The backup arrives through a pipe that stays open, so cleatd runs until it is stopped.
func TestUndoFrom_LeavesNoFileOrProcessAfterASignal(t *testing.T) {
	t.Parallel()
	put := "put k " + strings.Repeat("v", 100_000)
	u := startUndoer(t, put, put, put, put)
	backup, err := os.ReadFile(u.save())
	if err != nil {
		t.Fatal(err)
	}
	signals := []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL}
	if signal.Ignored(syscall.SIGHUP) { // as under nohup, which cleatctl inherits
		signals = signals[1:]
	}
	for _, signal := range signals {
		reading, writing, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer writing.Close()
		command := u.command("k --from -")
		command.Stdin = reading
		process := testprocess.Start(t, command)
		_ = reading.Close()
		if _, err := writing.Write(backup); err != nil { // it exceeds the buffers, so cleatd has unlinked its copy
			t.Fatal(err)
		}
		process.Signal(t, signal)
		testprocess.Eventually(t, "both programs exit", func() error {
			if _, err := writing.Write([]byte{0}); !errors.Is(err, syscall.EPIPE) {
				return fmt.Errorf("after %v the pipe has a reader: %v", signal, err)
			}
			return nil
		})
		process.Wait()
		if signal == syscall.SIGKILL {
			u.expectNoFile("*/*")
		} else {
			u.expectNoFile("*")
		}
	}
}

func TestUndoFrom_ContinuesAfterACompactionBetweenPages(t *testing.T) {
	t.Parallel()
	const keys = 200
	u := startUndoer(t)
	client := u.connect()
	fill := func(value string) {
		for half := range 2 {
			var puts []clientv3.Op
			for i := range keys / 2 {
				puts = append(puts, clientv3.OpPut(fmt.Sprint("k", half, i), value))
			}
			if _, err := client.Txn(t.Context()).Then(puts...).Commit(); err != nil {
				t.Fatal(err)
			}
		}
	}
	fill("")
	snapshot, err := file.Open(u.save(), false)
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Close()
	scratch, err := os.CreateTemp(u.tmpdir, "")
	if err != nil {
		t.Fatal(err)
	}
	defer scratch.Close()
	fill("new")
	back := &undo.Undo{Client: client, Range: undo.Range{Key: "k", End: "l"}, Timeout: testprocess.Timeout, Progress: func(int) {}}
	if _, err := back.Load(snapshot.Reader, scratch); err != nil {
		t.Fatal(err)
	}
	back.Progress = func(int) { u.compact() }
	d, err := back.Compare(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if changed, err := back.Changed(t.Context(), d); err != nil || len(changed) > 0 {
		t.Errorf("%q have changed: %v", changed, err)
	}
	if done, err := back.Apply(t.Context(), d, undo.DefaultMaxOps, false); err != nil || done.Keys != keys {
		t.Errorf("put back %d keys: %v", done.Keys, err)
	}
	if values := strings.TrimSpace(u.must(t, "get --prefix k --print-value-only")); values != "" {
		t.Errorf("the values are %q", values)
	}
}
