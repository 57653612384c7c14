// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sync/errgroup"
)

// ctl runs cleatctl, or etcdctl for etcd. The output must contain a text at least as often as wanted.
// In the line, $DIR is a directory of the store, and $OLD its old revision.
func ctl(want amount, text, line string) step {
	return func(ctx context.Context, t *target) error {
		return t.execute(ctx, t.program("etcdctl"), slices.Concat(t.arguments, []string{"--command-timeout", "1m"}, t.expand(line)), text, want(t.size))
	}
}

// utl is like ctl for the commands that need no server, which etcd has in etcdutl.
func utl(want amount, text, line string) step {
	return func(ctx context.Context, t *target) error {
		return t.execute(ctx, t.program("etcdutl"), t.expand(line), text, want(t.size))
	}
}

func (t *target) program(ofEtcd string) string {
	if t.member.name == etcdTLS {
		return filepath.Join(filepath.Dir(t.etcd), ofEtcd)
	}
	return t.cleatctl
}

func (t *target) expand(line string) []string {
	words := strings.Fields(line)
	for i := range words {
		words[i] = strings.NewReplacer("$DIR", t.member.dir, "$OLD", fmt.Sprint(t.old)).Replace(words[i])
	}
	return words
}

// execute counts the CPU time of a command and of its children. The command sees neither the
// contexts nor the variables of the user, and leaves its files in the store's directory.
func (t *target) execute(ctx context.Context, program string, args []string, text string, want int) error {
	cleatd, err := filepath.Abs(t.cleatd)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}, widePatience
	cmd.Env = []string{"HOME=" + t.member.dir, "TMPDIR=" + t.member.dir, "CLEATD_SOCKET=" + filepath.Join(t.member.dir, "unused"),
		"PATH=" + filepath.Dir(cleatd) + string(filepath.ListSeparator) + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState != nil {
		t.spent += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	}
	if got := bytes.Count(out, []byte(text)); err != nil || got < want {
		return errors.Join(err, fmt.Errorf("%s printed %q %d times of %d, and ended with %q", filepath.Base(program), text, got, want, out[max(len(out)-600, 0):]))
	}
	return nil
}

var (
	saveSnapshot     = ctl(one, "saved", "snapshot save $DIR/snapshot.db")
	backUp           = ctl(one, "manual", "backup now")
	issueCertificate = ctl(one, "extra.crt", "cert issue extra --out $DIR/extra --force")

	exportFleet = steps(
		ctl(none, "", "export /fleet/ --git --force --out $DIR/now.yaml"),
		ctl(none, "", "export /fleet/ --git --force --out $DIR/then.yaml --at $OLD"))
)

// apply writes one of the files of exportFleet.
func apply(name string) step { return ctl(changed, "host-", "apply $DIR/"+name+".yaml") }

func restoreSnapshot(ctx context.Context, t *target) error {
	dir := filepath.Join(t.member.dir, "restored")
	err := utl(one, "estored", "snapshot restore $DIR/snapshot.db --data-dir $DIR/restored")(ctx, t)
	return errors.Join(err, os.RemoveAll(dir))
}

func writeTemplate(_ context.Context, t *target) error {
	const template = `{{$rack := "/fleet/zone-00/rack-0/"}}{{range ls $rack}}{{.}} {{getv (print $rack .)}}{{"\n"}}{{end}}`
	return writeFile(t.member.dir, "template", template)
}

// enableBackups returns when the member has made its first scheduled backup.
func enableBackups(ctx context.Context, t *target) error {
	m := t.member
	config := fmt.Sprintf("backup-to = %q\nbackup-recipients = [\"none\"]\n", m.backupDir())
	if err := errors.Join(os.WriteFile(m.configFile(), []byte(config), 0o600), m.cmd.Process.Signal(syscall.SIGHUP)); err != nil {
		return err
	}
	return m.retry(ctx, func() error { return ctl(one, ".db", "backup list")(ctx, t) })
}

func loadCertificates(ctx context.Context, t *target) error {
	return forEach(t.size, func(i int) error { return errorOf(t.member.issueCertificate(ctx, t.settings, fmt.Sprint("app-", i))) })
}

// withNewMember starts an empty member, and counts its CPU time until use returns.
func (t *target) withNewMember(ctx context.Context, c contender, use func(*member) error) error {
	started, err := startCluster(ctx, c, t.root, 1)
	if err != nil {
		return err
	}
	defer started.close()
	if err := use(started[0]); err != nil {
		return err
	}
	used, err := cpuTime(started[0].pid())
	t.spent += used
	return err
}

// startEmpty starts a member until its first linearizable get. For cleat that includes the
// member's part of "cleatctl init" and of the first client certificate.
func startEmpty(ofCleat, ofEtcd string) step {
	return func(ctx context.Context, t *target) error {
		name := ofCleat
		if t.member.name == etcdTLS {
			name = ofEtcd
		}
		return t.withNewMember(ctx, t.contender(name), func(*member) error { return nil })
	}
}

// takeOver copies the store to a new cluster. It sets no fence, so that the store serves the next feature.
func takeOver(ctx context.Context, t *target) error {
	return t.withNewMember(ctx, t.contender(cleatTLS), func(m *member) error {
		files := t.member.credentials()
		follow := []string{"--socket", m.socket(), "follow", "--from", "https://" + t.member.address, "--cacert", files.ca, "--cert", files.cert, "--key", files.key}
		following, stop := context.WithCancel(ctx)
		var group errgroup.Group
		group.Go(func() error { return t.execute(following, t.cleatctl, follow, "", 0) })
		err := m.retry(ctx, func() error {
			last, err := m.ctl(ctx, t.settings, "get", fleetKey(t.size-1))
			return confirm(err, "the new cluster has the last key", len(last) > 0)
		})
		stop()
		if exit := group.Wait(); err != nil {
			return errors.Join(err, exit)
		}
		return t.execute(ctx, t.cleatctl, append(follow, "--take-over", "--fence=false"), "", 0)
	})
}
