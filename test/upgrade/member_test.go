// SPDX-License-Identifier: Apache-2.0

//go:build integration

package upgrade

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// host is a directory with what a released version left there, and a clock.
type host struct {
	dir     string
	log     string        // the kind of raft log
	written time.Time     // when the archive was
	program string        // cleatd; "" for the test binary
	shift   time.Duration // of its clock
}

// newHost unpacks an archive that write.sh has made.
func newHost(t *testing.T, archive string) *host {
	t.Helper()
	dir := testprocess.TempDir(t)
	file, err := os.Open(archive)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	text, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	h := &host{dir: dir, log: strings.TrimSuffix(filepath.Base(archive), ".tar.gz")}
	for files := tar.NewReader(text); ; {
		header, err := files.Next()
		if errors.Is(err, io.EOF) {
			return h
		}
		if err != nil {
			t.Fatal(err)
		}
		if header.ModTime.After(h.written) {
			h.written = header.ModTime
		}
		path := filepath.Join(dir, header.Name)
		if header.Typeflag == tar.TypeDir {
			err = os.Mkdir(path, header.FileInfo().Mode())
		} else {
			err = unpack(path, header.FileInfo().Mode(), files)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// unpack leaves out blocks of zeros, of which a segment of the log has many.
func unpack(path string, mode os.FileMode, from io.Reader) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	defer file.Close()
	block, zeros, size := make([]byte, 64<<10), make([]byte, 64<<10), int64(0)
	for {
		n, err := io.ReadFull(from, block)
		if !bytes.Equal(block[:n], zeros[:n]) {
			if _, err := file.WriteAt(block[:n], size); err != nil {
				return err
			}
		}
		size += int64(n)
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return file.Truncate(size)
		}
		if err != nil {
			return err
		}
	}
}

func (h *host) socket() string { return testcluster.NewIn(h.dir).Socket() }

// newMember returns a cleatd for the data directory that has not started. It creates no cluster.
func (h *host) newMember(t *testing.T) *testcluster.Member {
	t.Helper()
	m := testcluster.NewIn(h.dir, testcluster.Joinable(
		"--raft-log="+h.log, "--bcrypt-cost=4", "--auto-compaction-retention=0", "--log-level=warn")...)
	m.Waits = true
	m.Cleatd = cmp.Or(h.program, os.Args[0])
	m.Env = []string{asProgram + "=cleatd"}
	if h.program != "" {
		clock := filepath.Join(h.dir, "clock")
		if err := os.WriteFile(clock, binary.NativeEndian.AppendUint64(nil, uint64(h.shift/time.Second)), 0o600); err != nil {
			t.Fatal(err)
		}
		m.Env = append(m.Env, "CLEAT_FAULT_CLOCK="+clock)
	}
	return m
}

// start runs cleatd on the data directory until stop is called or the test ends.
func (h *host) start(t *testing.T) (stop func()) {
	t.Helper()
	m := h.newMember(t)
	m.Launch(t)
	testprocess.Eventually(t, "cleatd serves", func() error {
		_, err := h.ctl("get", "ready")
		if err != nil && m.HasExited() {
			t.Fatalf("cleatd exited with code %d", m.Wait())
		}
		return err
	})
	return m.Kill
}

// oneCommand serializes ctl.Main, because urfave/cli writes to its global help flag.
var oneCommand sync.Mutex

// ctl runs cleatctl at the member's socket.
func (h *host) ctl(args ...string) (string, error) {
	oneCommand.Lock()
	defer oneCommand.Unlock()
	var out, complaint bytes.Buffer
	line := append([]string{"cleatctl", "--socket=" + h.socket(), "--command-timeout=1m"}, args...)
	if code := ctl.Main(line, strings.NewReader(""), &out, &complaint); code != 0 {
		return out.String(), fmt.Errorf("exit code %d: %s", code, strings.TrimSpace(complaint.String()))
	}
	return out.String(), nil
}

// run runs one of the programs as a process, with the contexts that were left.
func (h *host) run(program string, args ...string) (string, error) {
	command := exec.Command(os.Args[0], args...)
	command.Env = append(os.Environ(), asProgram+"="+program, "XDG_CONFIG_HOME="+filepath.Join(h.dir, "config"))
	out, err := command.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%w: %s", err, strings.TrimSpace(string(exit.Stderr)))
	}
	return string(out), err
}

func (h *host) must(t *testing.T, args ...string) string {
	t.Helper()
	out, err := h.ctl(args...)
	if err != nil {
		t.Fatalf("cleatctl %s: %v", strings.Join(args, " "), err)
	}
	return out
}
