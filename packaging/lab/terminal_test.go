// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/test/support/transcript"
)

// terminal is a shell of the user admin on a machine. It keeps its variables, its directory
// and its background jobs from one step to the next. Programs see a real terminal, so they
// ask their questions and print their headings.
type terminal struct {
	machine  *machine
	script   string // path in the machine of the file with the current commands
	keyboard io.WriteCloser
	changed  chan struct{} // gets a value after the screen has changed
	closed   chan struct{} // closed when the shell has exited
	busy     bool          // commands have started, and nobody has seen them finish

	mu     sync.Mutex
	screen string // since the current commands were typed
}

// The shell prints these around the output of the commands. The typed line, which the
// terminal echoes, has neither.
var (
	beginMark = regexp.MustCompile(`<<begin>>\r?\n`)
	endMark   = regexp.MustCompile(`<<end (\d+)>>`)
)

const shellSetup = `stty cols 200 rows 50
set -o pipefail
trap 'failed=$?' ERR
step() { failed=0; PS1='<<end $failed>>'; echo '<<begin>>'; }
`

// question matches the end of a screen on which a program waits for a line.
var question = regexp.MustCompile(`[:?\]] $`)

func (m *machine) openTerminal(name string) *terminal {
	m.t.Helper()
	m.writeFile("/etc/lab.bashrc", "PS1=\n"+shellSetup)
	c := exec.Command("nsenter", "--target", fmt.Sprint(m.initPID.Load()),
		"--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root", "--wd",
		"env", "-i", "LANG=C.UTF-8", "TERM=xterm", "PAGER=cat", "SYSTEMD_PAGER=", "/usr/sbin/runuser", "--login", "admin",
		"--whitelist-environment", "LANG,PAGER,SYSTEMD_PAGER",
		"--command", `exec script --quiet --command 'bash --noediting --rcfile /etc/lab.bashrc' /dev/null`)
	term := &terminal{
		machine: m,
		script:  "/var/tmp/step." + name,
		changed: make(chan struct{}, 1),
		closed:  make(chan struct{}),
	}
	c.Stdout, c.Stderr = term, term
	c.WaitDelay = time.Second
	keyboard, err := c.StdinPipe()
	if err != nil {
		m.t.Fatal(err)
	}
	term.keyboard = keyboard
	if err := c.Start(); err != nil {
		m.t.Fatal(err)
	}
	go func() {
		_ = c.Wait() // the shell is killed with its machine
		close(term.closed)
	}()
	return term
}

// Write adds to the screen.
func (t *terminal) Write(p []byte) (int, error) {
	t.mu.Lock()
	t.screen += string(p)
	t.mu.Unlock()
	select {
	case t.changed <- struct{}{}:
	default:
	}
	return len(p), nil
}

// start types the commands, after it has interrupted those that are still running.
func (t *terminal) start(ctx context.Context, commands string) error {
	if _, code := t.read(); t.busy && code == "" {
		if _, err := io.WriteString(t.keyboard, "\x03"); err != nil {
			return err
		}
		if _, err := t.finish(ctx, nil); err != nil {
			return fmt.Errorf("interrupt the previous step: %w", err)
		}
	}
	t.machine.writeFile(t.script, commands)
	t.mu.Lock()
	t.screen = ""
	t.mu.Unlock()
	t.busy = true
	_, err := io.WriteString(t.keyboard, "step; . "+t.script+"\n")
	return err
}

// finish types a line at each question, waits for the commands, and reports whether all of
// them succeeded.
func (t *terminal) finish(ctx context.Context, lines []string) (succeeded bool, err error) {
	answered := "" // the screen at the last question
	for {
		printed, code := t.read()
		if code != "" {
			t.busy = false
			if len(lines) > 0 {
				return false, fmt.Errorf("nothing asked for %q", lines[0])
			}
			return code == "0", nil
		}
		if len(lines) > 0 && printed != answered && question.MatchString(printed) {
			if _, err := io.WriteString(t.keyboard, lines[0]+"\n"); err != nil {
				return false, err
			}
			lines = lines[1:]
			answered = printed
		}
		if err := t.awaitChange(ctx); err != nil {
			return false, err
		}
	}
}

func (t *terminal) awaitChange(ctx context.Context) error {
	select {
	case <-t.changed:
		return nil
	case <-t.closed:
		return errors.New("the shell has exited")
	case <-ctx.Done():
		return ctx.Err()
	}
}

// read returns what the current commands have printed. Once they have finished, it also
// returns the exit code of the last one that failed, or "0".
func (t *terminal) read() (printed, code string) {
	t.mu.Lock()
	screen := t.screen
	t.mu.Unlock()
	begin := beginMark.FindStringIndex(screen)
	if begin == nil {
		return "", ""
	}
	printed = screen[begin[1]:]
	if end := endMark.FindStringSubmatch(printed); end != nil {
		printed, _, _ = strings.Cut(printed, end[0])
		code = end[1]
	}
	return transcript.Visible(printed), code
}
