// SPDX-License-Identifier: Apache-2.0

// Package shell runs the commands that users give to cleatctl, such as the check of a
// file or of a service, and puts paths into them. Its neighbours are ctl/render and
// ctl/register.
//
// A [Job] runs the command of "cleatctl lock".
package shell

import (
	"context"
	"errors"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/usertext"
)

// Placeholder stands for a path in a command.
const Placeholder = "{}"

// plainPath matches what a shell takes as it is, also between quotes.
var plainPath = regexp.MustCompile(`^[\w./:@%+,=\\-]+$`)

// WithPath puts a path into a command.
func WithPath(command, path string) string {
	if !plainPath.MatchString(path) {
		path = "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
	}
	return strings.ReplaceAll(command, Placeholder, path)
}

// outputDelay is how long output is read after a command has exited. A process that it
// left behind may hold the pipe open.
const outputDelay = time.Second

// Run runs a command with the system's shell, and kills it when ctx is done. What it prints
// is part of the error, and lost if it succeeds. A process that it starts in the
// background keeps running.
func Run(ctx context.Context, text string) error {
	var printed tail
	err := capture(command(ctx, text), &printed)
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return errors.New(err.Error() + ": " + lastLines(string(printed)))
}

// Foreground returns a command that may use the terminal, such as an editor, with a path
// as its last argument.
func Foreground(text, path string) *exec.Cmd {
	if _, err := exec.LookPath(text); err == nil { // a program, whose path may have spaces
		return exec.Command(text, path)
	}
	return foreground(text, path)
}

type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	const limit = 64 << 10
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-limit):]
	return len(p), nil
}

// lastLines returns the end of a command's output as one line. The output may quote
// values and URLs.
func lastLines(text string) string {
	const limit = 2000
	text = strings.TrimSpace(text)
	if text == "" {
		return "it printed nothing"
	}
	text = usertext.Line(strings.Join(strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\r' }), "; "))
	if len(text) > limit {
		text = "…" + strings.ToValidUTF8(text[len(text)-limit:], "")
	}
	return text
}
