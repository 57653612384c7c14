// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/transcript"
)

// reader follows pages of the manual on the machines of a site.
type reader struct {
	t        *testing.T
	site     *site
	values   transcript.Values
	followed map[string]bool
}

func newReader(t *testing.T) *reader {
	return &reader{t: t, site: newSite(t), values: transcript.Values{}, followed: map[string]bool{}}
}

// follow runs the steps of a page, unless it has done so before.
func (r *reader) follow(path string) {
	r.t.Helper()
	if r.followed[path] {
		return
	}
	r.followed[path] = true
	for _, step := range stepsOf(r.t, path) {
		for _, name := range step.Given {
			r.follow(givenPage(name))
		}
		if err := r.take(step); err != nil {
			r.t.Fatalf("%s:%d: %v", path, step.Line, err)
		}
	}
}

func stepsOf(t *testing.T, path string) []transcript.Step {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	steps, err := transcript.Parse(string(page))
	if err != nil {
		t.Fatalf("%s: %v", path, err)
	}
	return steps
}

// givenPage returns the path of a page of the manual, such as start/cluster, or of one that
// only sets the scene for others, such as lost-machine.
func givenPage(name string) string {
	if strings.Contains(name, "/") {
		return "../../docs/" + name + ".md"
	}
	return "testdata/" + name + ".md"
}

func (r *reader) take(step transcript.Step) error {
	if step.Language == "lab" {
		return r.site.cause(step.Text)
	}
	for i, name := range step.On {
		var outputs []transcript.Output
		if i == len(step.On)-1 {
			outputs = step.Outputs
		}
		attempt := func() error { return r.takeOn(name, step, outputs) }
		if step.Retry {
			eventually(r.t, fmt.Sprintf("the step of line %d", step.Line), attempt)
			continue
		}
		if err := attempt(); err != nil {
			return err
		}
	}
	return nil
}

// takeOn takes a step in one terminal.
func (r *reader) takeOn(name string, step transcript.Step, outputs []transcript.Output) error {
	ctx, cancel := context.WithTimeout(r.t.Context(), 2*timeout)
	defer cancel()
	term := r.site.terminal(name)
	commands := r.commandsOf(step, term.machine)
	if err := term.start(ctx, commands); err != nil {
		return err
	}
	err := awaitResult(ctx, term, step)
	for _, output := range outputs {
		err = errors.Join(err, r.compare(ctx, term, output))
	}
	printed, _ := term.read()
	if step.Prints != "" {
		r.values[step.Prints] = strings.TrimSpace(printed)
	}
	shown := tokenPattern.ReplaceAllString(fmt.Sprintf("%s$ %s%s", name, commands, printed), "cleat1.…")
	if err != nil {
		return fmt.Errorf("%w\n%s", err, shown)
	}
	r.t.Log("\n" + shown)
	return nil
}

var firstAddress = regexp.MustCompile(`\b10\.0\.0\.1\b`)

// commandsOf returns what the reader types for a step on a machine.
func (r *reader) commandsOf(step transcript.Step, m *machine) string {
	text := r.values.Fill(step.Text)
	if step.OwnAddress {
		text = firstAddress.ReplaceAllString(text, m.networkPort.address)
	}
	var write string
	switch {
	case step.File != "":
		write = "tee " + step.File
	case step.Append != "":
		write = "tee -a " + step.Append
	case step.Edit != "":
		write = "sudo systemctl edit --stdin " + step.Edit
	default:
		return text
	}
	if strings.HasPrefix(step.File+step.Append, "/") {
		write = "sudo " + write
	}
	return write + " >/dev/null <<'END OF FILE'\n" + text + "END OF FILE\n"
}

func awaitResult(ctx context.Context, term *terminal, step transcript.Step) error {
	if step.Running {
		return nil
	}
	succeeded, err := term.finish(ctx, step.Type)
	switch {
	case err != nil:
		return err
	case step.Fails && succeeded:
		return errors.New("no command failed")
	case !step.Fails && !succeeded:
		return errors.New("a command failed")
	}
	return nil
}

// compare checks an output of the page. It waits for that of a running command.
func (r *reader) compare(ctx context.Context, term *terminal, output transcript.Output) error {
	if output.From != "" {
		term = r.site.terminal(output.From)
	}
	for {
		printed, code := term.read()
		if values, ok := output.Match(printed); ok {
			maps.Copy(r.values, values)
			return nil
		}
		if code != "" || term.awaitChange(ctx) != nil {
			return fmt.Errorf("line %d has\n%s\nbut the terminal shows\n%s", output.Line, output.Text, printed)
		}
	}
}
