// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// store is a running server whose contents are compared.
type store struct {
	t       testing.TB
	flags   []string // with which etcdctl reaches it
	process *testprocess.Process
}

func cleatStore(t testing.TB, flags ...string) store {
	t.Helper()
	m := startCleatd(t, flags...)
	return store{t, []string{"--endpoints=unix://" + m.Socket()}, m.Process}
}

// etcdStore runs etcd on a data directory that may have data.
func etcdStore(t testing.TB, dir string) store {
	t.Helper()
	address, process := startEtcdIn(t, dir)
	return store{t, []string{"--endpoints=" + address}, process}
}

func (s store) ctl(args ...string) string {
	s.t.Helper()
	return mustRun(s.t, etcdctl, append(s.flags, args...)...)
}

// newClient returns a client of the server that etcdctl reaches with some flags.
func newClient(t testing.TB, flags []string) (*clientv3.Client, error) {
	t.Helper()
	config := clientv3.Config{DialTimeout: testprocess.Timeout, Logger: zap.NewNop()}
	var files transport.TLSInfo
	for _, flag := range flags {
		name, value, _ := strings.Cut(flag, "=")
		switch name {
		case "--endpoints":
			config.Endpoints = []string{value}
		case "--user":
			config.Username, config.Password, _ = strings.Cut(value, ":")
		case "--cacert":
			files.TrustedCAFile = value
		case "--cert":
			files.CertFile = value
		case "--key":
			files.KeyFile = value
		default:
			t.Fatalf("no client has the flag %s", flag)
		}
	}
	if !files.Empty() {
		var err error
		config.TLS, err = files.ClientConfig()
		if err != nil {
			t.Fatal(err)
		}
	}
	return clientv3.New(config)
}

func (s store) client() *clientv3.Client {
	s.t.Helper()
	c, err := newClient(s.t, s.flags)
	if err != nil {
		s.t.Fatal(err)
	}
	return c
}

// writeHistory writes changes, deletions and leases with keys, and compacts.
func (s store) writeHistory(compact int64) {
	s.t.Helper()
	c, ctx := s.client(), s.t.Context()
	defer c.Close()
	do := func(err error) {
		s.t.Helper()
		if err != nil {
			s.t.Fatal(err)
		}
	}
	put := func(key, value string, options ...clientv3.OpOption) {
		s.t.Helper()
		_, err := c.Put(ctx, key, value, options...)
		do(err)
	}
	lease, err := c.Grant(ctx, 9000)
	do(err)
	_, err = c.Grant(ctx, 9000)
	do(err)
	for i := range 12 {
		put(fmt.Sprint("k", i%4), strings.Repeat("v", i*100))
		if i%5 == 0 {
			_, err = c.Delete(ctx, fmt.Sprint("k", i%4))
			do(err)
		}
	}
	_, err = c.Compact(ctx, compact)
	do(err)
	put("leased", "x", clientv3.WithLease(lease.ID))
	put("no longer", "x", clientv3.WithLease(lease.ID))
	put("no longer", "y")
}

var hashLine = regexp.MustCompile(`"hash":(\d+),"compact_revision":(-?\d+),"hash_revision":(\d+)`)

// contents describes everything that a backup must keep: the hash of the history,
// every key at every revision, and the leases with their keys.
func (s store) contents() string {
	s.t.Helper()
	hash := hashLine.FindStringSubmatch(s.ctl("endpoint", "hashkv", "-w", "json"))
	if hash == nil {
		s.t.Fatal("endpoint hashkv printed no hash")
	}
	text := []string{fmt.Sprint(hash[1:])}
	var first, last int64
	_, _ = fmt.Sscan(hash[2], &first)
	_, _ = fmt.Sscan(hash[3], &last)
	c, ctx := s.client(), s.t.Context()
	defer c.Close()
	for rev := first; rev <= last; rev++ {
		r, err := c.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(rev))
		if err != nil {
			s.t.Fatalf("keys at revision %d: %v", rev, err)
		}
		text = append(text, fmt.Sprint(rev, r.Kvs))
	}
	leases, err := c.Leases(ctx)
	if err != nil {
		s.t.Fatal(err)
	}
	slices.SortFunc(leases.Leases, func(a, b clientv3.LeaseStatus) int { return cmp.Compare(a.ID, b.ID) }) // each server has an order of its own
	for _, l := range leases.Leases {
		r, err := c.TimeToLive(ctx, l.ID, clientv3.WithAttachedKeys())
		if err != nil {
			s.t.Fatal(err)
		}
		text = append(text, fmt.Sprintf("%x %q", l.ID, r.Keys))
	}
	return strings.Join(text, "\n")
}

func (s store) saveSnapshot() string {
	s.t.Helper()
	path := filepath.Join(s.t.TempDir(), "snapshot.db")
	s.ctl("snapshot", "save", path)
	return path
}

func restoreToEtcd(t testing.TB, snapshot string, flags ...string) store {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "etcd")
	mustRun(t, etcdutl, append([]string{"snapshot", "restore", snapshot, "--data-dir", dir}, flags...)...)
	return etcdStore(t, dir)
}

// keepRevision makes a restore do what that of etcdutl does by default.
const keepRevision = "--bump-revision=0"

func restoreToCleat(t testing.TB, snapshot string, flags ...string) store {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "cleat")
	mustRun(t, cleatctl, append([]string{"snapshot", "restore", snapshot, "--data-dir", dir}, flags...)...)
	return cleatStore(t, "--data-dir="+dir)
}

func TestBackup_EtcdRestoresItAndBack(t *testing.T) {
	t.Parallel()
	ours := cleatStore(t)
	ours.writeHistory(7)
	want := ours.contents()
	snapshot := ours.saveSnapshot()
	theirs := restoreToEtcd(t, snapshot)
	if got := theirs.contents(); got != want {
		t.Errorf("etcd has\n%s\nwant\n%s", got, want)
	}
	theirs.writeHistory(25) // etcd continues with the restored data
	want = theirs.contents()
	if got := restoreToCleat(t, theirs.saveSnapshot(), keepRevision).contents(); got != want {
		t.Errorf("restored from etcd, cleat has\n%s\nwant\n%s", got, want)
	}
	flags := []string{"--bump-revision=1000", "--mark-compacted"}
	if a, b := restoreToEtcd(t, snapshot, flags...).contents(), restoreToCleat(t, snapshot, flags...).contents(); a != b {
		t.Errorf("with a higher revision etcd has\n%s\ncleat has\n%s", a, b)
	}
	again := restoreToCleat(t, snapshot, keepRevision, "--name=m1", "--initial-cluster=m1=http://10.0.0.1:2380", "--initial-cluster-token=x", // as scripts for etcdutl have them
		"--initial-advertise-peer-urls=http://10.0.0.1:2380", "--initial-memory-map-size=1000000000").saveSnapshot()
	hash := func(path string) string { return mustRun(t, etcdutl, "hashkv", path) } // etcdutl writes to the file that it hashes
	if got, want := hash(again), hash(snapshot); got != want {
		t.Errorf("hash of the snapshot %s, after a restore and another snapshot %s", want, got)
	}
}

// A stopped etcd can be restored from its own database file.
func TestRestore_FromEtcdsDatabase(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "etcd")
	theirs := etcdStore(t, dir)
	theirs.writeHistory(7)
	want := theirs.contents()
	theirs.process.Stop()
	file := filepath.Join(dir, "member", "snap", "db")
	out, err := exec.Command(program(t, cleatd), "restore", file, "--data-dir", filepath.Join(t.TempDir(), "no")).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "--skip-hash-check") {
		t.Errorf("without --skip-hash-check: %v, %s", err, out)
	}
	if got := restoreToCleat(t, file, keepRevision, "--skip-hash-check").contents(); got != want {
		t.Errorf("cleat has\n%s\nwant\n%s", got, want)
	}
}

// cleatctl and etcdutl print the same about a file, and cleatctl saves the same file
// as etcdctl.
func TestSnapshotStatus_PrintsWhatEtcdutlPrints(t *testing.T) {
	t.Parallel()
	ours, theirs := cleatStore(t), etcdStore(t, filepath.Join(t.TempDir(), "etcd"))
	ours.writeHistory(7)
	theirs.writeHistory(7)
	for _, snapshot := range []string{ours.saveSnapshot(), theirs.saveSnapshot()} {
		for _, form := range []string{"simple", "fields", "json", "table"} {
			got := mustRun(t, cleatctl, "snapshot", "status", snapshot, "-w", form)
			want := mustRun(t, etcdutl, "snapshot", "status", snapshot, "-w", form)
			if got != want {
				t.Errorf("-w %s\ncleatctl: %s\n etcdutl: %s", form, got, want)
			}
		}
	}
	ours.awaitTimes()
	dir := t.TempDir()
	got := mustRun(t, cleatctl, append(ours.flags, "snapshot", "save", filepath.Join(dir, "a"))...)
	want := mustRun(t, etcdctl, append(ours.flags, "snapshot", "save", filepath.Join(dir, "b"))...)
	if strings.ReplaceAll(got, "/a", "/b") != want {
		t.Errorf("save\ncleatctl: %s\n etcdctl: %s", got, want)
	}
	info, err := os.Stat(filepath.Join(dir, "a"))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("snapshot file: %v, %v, want mode 0600", info, err)
	}
	one, err := os.ReadFile(filepath.Join(dir, "a"))
	other, otherErr := os.ReadFile(filepath.Join(dir, "b"))
	if err != nil || otherErr != nil || string(one) != string(other) {
		t.Errorf("the files differ: %v %v", err, otherErr)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 2 {
		t.Errorf("files in the directory: %v, %v", left, err)
	}
}

// awaitTimes returns when the leader has recorded the time of the last write, which takes
// up to a second. Until then a snapshot has the present time in its place.
func (s store) awaitTimes() {
	s.t.Helper()
	var last []byte
	testprocess.Eventually(s.t, "two equal snapshots", func() error {
		next, err := os.ReadFile(s.saveSnapshot())
		if err == nil && !slices.Equal(next, last) {
			err = errors.New("the snapshot has changed")
		}
		last = next
		return err
	})
}

func TestRestore_RefusesOtherFiles(t *testing.T) {
	t.Parallel()
	ours := cleatStore(t)
	ours.writeHistory(7)
	whole, err := os.ReadFile(ours.saveSnapshot())
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, raw := range map[string][]byte{
		"cut": whole[:len(whole)/2], "hashless": whole[:len(whole)-32], "text": []byte("hello"), "empty": nil,
		"changed": append(append([]byte(nil), whole[:5000]...), append([]byte{whole[5000] ^ 1}, whole[5001:]...)...),
	} {
		path, target := filepath.Join(dir, name), filepath.Join(dir, "data")
		if err := os.WriteFile(path, raw, 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(program(t, cleatctl), "snapshot", "restore", path, "--data-dir", target).CombinedOutput()
		if err == nil || !strings.Contains(string(out), path) {
			t.Errorf("%s: %v\n%s", name, err, out)
		}
		if _, err := os.Stat(target); !os.IsNotExist(err) {
			t.Errorf("%s: the data directory exists: %v", name, err)
		}
	}
}

// authStore is a store with authentication. The store's own flags log in as root;
// userFlags reach the server without a user.
type authStore struct {
	store
	userFlags []string
}

// createUsers creates users, whose passwords are their names, and roles with
// permissions of every kind.
func (s store) createUsers() {
	s.t.Helper()
	for _, line := range []string{
		"user add root:root", "role add root", "user grant-role root root", "user add alice:alice", "user add bob:bob", "user add host --no-password",
		"role add writer", "role add reader", "role add idle", "role grant-permission writer readwrite a b", "role grant-permission writer write w",
		"role grant-permission writer readwrite p/ --prefix", "role grant-permission reader read r --from-key", "user grant-role alice writer",
		"user grant-role alice reader", "user grant-role bob reader", "user grant-role host writer", "put a 1", "put r 2", "put x 3", "auth enable",
	} {
		s.ctl(strings.Fields(line)...)
	}
}

func cleatAuthStore(t testing.TB, flags ...string) authStore {
	t.Helper()
	m := startCleatd(t, append(flags, "--bcrypt-cost=4")...)
	return authStore{
		store{t: t, flags: []string{"--endpoints=unix://" + m.Socket()}},
		append([]string{"--endpoints=https://" + m.client}, m.issue(t)...),
	}
}

func etcdAuthStore(s store) authStore {
	userFlags := s.flags
	s.flags = append([]string{"--user=root:root"}, userFlags...)
	return authStore{s, userFlags}
}

// permissions says what a user may do, with the error of each refusal.
func (c authStore) permissions(user string) (text []string) {
	c.t.Helper()
	say := func(line string, err error) { text = append(text, fmt.Sprintf("%s: %s: %v", user, line, err)) }
	client, err := newClient(c.t, append([]string{"--user=" + user}, c.userFlags...))
	if err != nil {
		say("log in", err)
		return text
	}
	defer client.Close()
	_, err = client.Put(c.t.Context(), "a", "1")
	say("put a", err)
	for _, key := range []string{"a", "r", "x"} {
		r, err := client.Get(c.t.Context(), key)
		say("get "+key, err)
		if err == nil {
			text = append(text, string(r.Kvs[0].Value))
		}
	}
	return text
}

// authState describes the users and roles and what each user may do.
func (c authStore) authState() string {
	c.t.Helper()
	var text []string
	say := func(args ...string) string {
		out := c.ctl(args...)
		text = append(text, strings.Join(args, " ")+"\n"+out)
		return out
	}
	say("auth", "status")
	for user := range strings.FieldsSeq(say("user", "list")) {
		say("user", "get", user, "--detail")
	}
	for role := range strings.FieldsSeq(say("role", "list")) {
		say("role", "get", role)
	}
	for _, user := range []string{"root:root", "alice:alice", "alice:new", "bob:bob", "carol:carol", "host:host", "alice:wrong"} {
		text = append(text, c.permissions(user)...)
	}
	return strings.Join(text, "\n")
}

func (c authStore) canWrite(user string) {
	c.t.Helper()
	out := mustRun(c.t, etcdctl, append(c.userFlags, "--user="+user, "--dial-timeout=30s", "--command-timeout=30s", "put", "a", "1")...) // hashing passwords is slow on a busy machine
	if out != "OK\n" {
		c.t.Errorf("put as %s printed %q", user, out)
	}
}

func TestBackup_UsersInBothDirections(t *testing.T) {
	t.Parallel()
	ours := cleatAuthStore(t)
	ours.createUsers()
	want := ours.authState()
	ours.canWrite("alice:alice")
	theirs := etcdAuthStore(restoreToEtcd(t, ours.saveSnapshot()))
	if got := theirs.authState(); got != want {
		t.Errorf("etcd has\n%s\nwant\n%s", got, want)
	}
	for _, line := range []string{ // etcd continues with the restored data
		"user add carol:carol", "user grant-role carol writer", "user revoke-role bob reader", "role delete idle",
		"role grant-permission writer read k z", "role revoke-permission writer w", "user delete host",
	} {
		theirs.ctl(strings.Fields(line)...)
	}
	passwd := exec.Command(program(t, etcdctl), append(theirs.flags, "user", "passwd", "alice", "--interactive=false")...)
	passwd.Stdin = strings.NewReader("new\n")
	if out, err := passwd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	want = theirs.authState()
	dir := filepath.Join(t.TempDir(), "cleat")
	out := mustRun(t, cleatctl, "snapshot", "restore", theirs.saveSnapshot(), keepRevision, "--data-dir", dir)
	if !strings.Contains(out, " 4 users and 3 roles ") {
		t.Errorf("restore printed %s", out)
	}
	back := cleatAuthStore(t, "--data-dir="+dir)
	if got := back.authState(); got != want {
		t.Errorf("restored from etcd, cleat has\n%s\nwant\n%s", got, want)
	}
	back.canWrite("alice:new")
	back.canWrite("carol:carol")
}

// Users and their revision are kept while authentication is disabled.
func TestBackup_KeepsUsersWhileAuthIsDisabled(t *testing.T) {
	t.Parallel()
	theirs := etcdStore(t, filepath.Join(t.TempDir(), "etcd"))
	theirs.createUsers()
	theirs.ctl("--user=root:root", "auth", "disable")
	want := theirs.ctl("auth", "status") + theirs.ctl("user", "list") + theirs.ctl("role", "get", "writer")
	ours := restoreToCleat(t, theirs.saveSnapshot(), "--bump-revision=1000", "--mark-compacted")
	if got := ours.ctl("auth", "status") + ours.ctl("user", "list") + ours.ctl("role", "get", "writer"); got != want {
		t.Errorf("cleat has\n%s\nwant\n%s", got, want)
	}
	ours.ctl("auth", "enable")
	if got, want := ours.ctl("auth", "status"), "Authentication Status: true\n"; !strings.HasPrefix(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
