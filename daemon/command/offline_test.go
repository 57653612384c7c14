// SPDX-License-Identifier: Apache-2.0

//go:build integration

package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/internal/packaged"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/testprocess"
)

// fakeSystemctl takes the states from files in its folder. To start the service, it waits
// until the test has closed the FIFO "start".
const fakeSystemctl = `#!/bin/sh
cd "$CLEAT_TEST_MACHINE"
case "$*" in
is-*) cat "$1-$2" 2>/dev/null || { echo inactive; exit 3; }; exit ;;
start*cleatd.service) cat start ;;
esac
echo "$*" >>calls
`

// machine is a file system with the package, whose member runs in this process.
type machine struct {
	t      *testing.T
	root   string
	config settings.Config
	stop   func()
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func newMachine(t *testing.T, name string) *machine {
	root, err := os.MkdirTemp("", "cleat") // t.TempDir has a private parent
	must(t, err, os.Chmod(root, 0o755))
	t.Cleanup(func() { _ = os.RemoveAll(root) })
	m := &machine{t: t, root: root}
	m.write("run/systemd/system/unit", "")
	m.write("systemctl", fakeSystemctl)
	m.write("etc/cleat/cleatd.toml", fmt.Sprintf("name = %q\ndata-dir = %q\nsocket = %q\nadvertise = '127.0.0.1'\n", name, root+"/data", root+"/socket")+
		"listen-client = '127.0.0.1:0'\nlisten-peer = '127.0.0.1:0'\nlisten-ca = '127.0.0.1:0'\n")
	m.config, err = settings.Load(root+"/etc/cleat/cleatd.toml", nil, nil)
	must(t, err, syscall.Mkfifo(root+"/start", 0o600), os.Chmod(root+"/start", 0o666)) // the command changes this process's user
	return m
}

func (m *machine) write(name, text string) {
	path := filepath.Join(m.root, name)
	must(m.t, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o700))
}

func (m *machine) start() error {
	d, err := daemon.Open(m.t.Context(), daemon.Options{Config: m.config, Level: new(slog.LevelVar), Logger: slog.New(slog.DiscardHandler), Embedded: true})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _, _ = d.Run(ctx), d.Close() })
	m.stop = func() { cancel(); running.Wait() }
	m.t.Cleanup(m.stop)
	return nil
}

func (m *machine) client() *clientv3.Client {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{"unix://" + m.config.Socket}})
	must(m.t, err)
	m.t.Cleanup(func() { _ = c.Close() })
	return c
}

// sudo runs cleatd, and returns its output and the calls of systemctl that change something.
// Before the service starts, it checks that root owns no file in the data directory.
func (m *machine) sudo(args ...string) (output, calls string, err error) {
	packaged.Root = m.root
	m.t.Setenv("CLEAT_TEST_MACHINE", m.root)
	m.t.Setenv("PATH", m.root+":"+os.Getenv("PATH"))
	m.write("calls", "")
	exited := make(chan struct{})
	var systemd sync.WaitGroup
	systemd.Go(func() {
		fifo, _ := os.OpenFile(m.root+"/start", os.O_WRONLY, 0) // waits for a reader
		defer fifo.Close()
		select {
		case <-exited:
			return
		default:
		}
		err := filepath.Walk(m.config.DataDir, func(path string, info fs.FileInfo, err error) error {
			if err == nil && (info.Sys().(*syscall.Stat_t).Uid == 0 || info.Sys().(*syscall.Stat_t).Gid == 0) {
				m.t.Errorf("root owns %s", path)
			}
			return err
		})
		if err := errors.Join(err, m.start()); err != nil {
			m.t.Error(err)
		}
	})
	app, out := Build{}.App(), new(strings.Builder)
	app.Writer = out
	err = app.Run(argumentsLast(append([]string{"cleatd"}, args...)))
	close(exited)
	fifo, opened := os.OpenFile(m.root+"/start", os.O_RDONLY|syscall.O_NONBLOCK, 0)
	systemd.Wait()
	log, read := os.ReadFile(m.root + "/calls")
	must(m.t, opened, fifo.Close(), read)
	return out.String(), strings.ReplaceAll(string(log), "\n", "; "), err
}

// shutDown stops the member, and gives its files to the user of the service.
func (m *machine) shutDown() {
	m.stop()
	must(m.t, filepath.Walk(m.config.DataDir, func(path string, _ fs.FileInfo, err error) error {
		return errors.Join(err, os.Chown(path, 4242, 4242))
	}))
}

// join runs the command that the output has.
func (m *machine) join(output string, more ...string) {
	m.t.Helper()
	words := regexp.MustCompile(`sudo cleatd join --token (\S+) '(\S+)'`).FindStringSubmatch(output)
	if words == nil {
		m.t.Fatalf("no command in %q", output)
	}
	_, _, err := m.sudo(append([]string{"join", "--token", words[1], words[2]}, more...)...)
	must(m.t, err)
	c := m.client()
	testprocess.Eventually(m.t, "the member is a voter", func() error {
		s, err := c.Status(m.t.Context(), c.Endpoints()[0])
		if err == nil && (s.IsLearner || s.Leader == 0 || s.Header.Revision != 2) {
			err = fmt.Errorf("%v", s)
		}
		return err
	})
}

func TestSudo_RestoresJoinsAndRecoversPackagedMembers(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	defer func(root, user string, stdin *os.File) { packaged.Root, packaged.User, os.Stdin = root, user, stdin }(packaged.Root, packaged.User, os.Stdin)
	packaged.User = "nobody"
	t.Setenv("CREDENTIALS_DIRECTORY", "") // restore sets it
	a, b := newMachine(t, "a"), newMachine(t, "b")
	must(t, a.start())
	testprocess.Eventually(t, "a put", func() error { _, err := a.client().Put(t.Context(), "k", "v"); return err })
	_, err := a.client().MemberAddAsLearner(t.Context(), []string{"https://127.0.0.1:1"})
	must(t, err)
	_, err = a.client().MemberAdd(t.Context(), []string{"https://127.0.0.1:2"})
	must(t, err)
	stream, err := a.client().Snapshot(t.Context())
	must(t, err)
	snapshot, err := io.ReadAll(stream)
	must(t, err, stream.Close())
	a.write("root/backup.db", string(snapshot))

	a.write("is-active-cleatd.service", "active")
	if _, calls, err := a.sudo("restore", a.root+"/root/backup.db", "--discard"); err == nil || !strings.Contains(err.Error(), packaged.StopCommand) || calls != "" {
		t.Fatalf("while the member runs: %v, %s", err, calls)
	}
	a.shutDown()
	a.write("is-active-cleatd.service", "failed")
	a.write("is-active-cleatd.socket", "active")
	a.write("is-enabled-cleatd-net.socket", "enabled")
	if _, calls, err := a.sudo("restore", a.root+"/missing", "--discard"); err == nil || calls != "stop cleatd.socket; start cleatd.socket; " {
		t.Fatalf("without a file: %v, %s", err, calls)
	}

	must(t, os.MkdirAll(a.root+"/etc/credstore", 0o700), os.Rename(a.root+"/data/pki/cluster.key", a.root+"/etc/credstore/cleatd.cluster.key"))
	const units = "cleatd-net.socket cleatd.socket cleatd.service; "
	output, calls, err := a.sudo("restore", a.root+"/root/backup.db", "--discard")
	if err != nil || calls != "stop cleatd.socket; reset-failed "+units+"start "+units || !strings.Contains(output, "The CA is kept") || !strings.Contains(output, "machine (1)") {
		t.Fatalf("%v, %s\n%s", err, calls, output)
	}
	b.join(output) // it has no data directory yet

	a.shutDown()
	b.shutDown()
	output, _, err = a.sudo("recover", "--force-new-cluster")
	must(t, err)
	b.join(output, "--discard")

	b.shutDown()
	var pipe *os.File
	os.Stdin, pipe, err = os.Pipe()
	must(t, err)
	go func() { _, _ = pipe.Write(snapshot); _ = pipe.Close() }()
	if output, calls, err := b.sudo("restore", "-", "--data-dir", b.root+"/other"); err != nil || calls != "" || !strings.Contains(output, "Start it.") {
		t.Errorf("with --data-dir: %v, %s\n%s", err, calls, output)
	}
}
