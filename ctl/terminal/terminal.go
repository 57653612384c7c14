// SPDX-License-Identifier: Apache-2.0

// Package terminal talks to the person who runs cleatctl: it prints notes and progress,
// prompts, and reads text as editors and shells save it.
//
// It writes only to standard error, because standard output belongs to package output.
// Without a terminal it shows no progress and asks nothing.
//
// [Table] and [Wrap] fit text into the width of a terminal.
package terminal

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/internal/usertext"
)

// Note prints a message on standard error, as one line without control characters.
func Note(c *cli.Context, format string, args ...any) {
	fmt.Fprintf(c.App.ErrWriter, "cleatctl: %s\n", usertext.Line(fmt.Sprintf(format, args...)))
}

// StderrIsTerminal reports whether standard error is a terminal. Only then may a command of
// etcdctl explain an empty result: scripts can take any message for a failure.
func StderrIsTerminal(c *cli.Context) bool { return IsTerminal(c.App.ErrWriter) }

// TextInput reads text as editors and shells save it: it removes a byte order
// mark, and decodes UTF-16 that begins with one, as PowerShell writes it.
type TextInput struct {
	Input   io.Reader
	decoded io.Reader
}

// Read looks beyond the first byte only if that can begin a mark, because on a terminal
// a line may be a single byte.
func (t *TextInput) Read(p []byte) (int, error) {
	if t.decoded == nil {
		buffered := bufio.NewReader(t.Input)
		t.decoded = buffered
		if first, err := buffered.Peek(1); err == nil && first[0] >= 0xef {
			t.decoded = transform.NewReader(buffered, unicode.BOMOverride(encoding.Nop.NewDecoder()))
		}
	}
	return t.decoded.Read(p)
}

// IsTerminal reports whether a standard stream is a terminal, and thus an *os.File.
func IsTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// PromptPassword reads a line without echo. Standard input must be a terminal.
func PromptPassword(c *cli.Context, prompt string) (string, error) {
	_, _ = fmt.Fprint(c.App.ErrWriter, prompt)
	typed, err := term.ReadPassword(int(c.App.Reader.(*os.File).Fd()))
	_, _ = fmt.Fprintln(c.App.ErrWriter)
	return string(typed), err
}

// Confirm prompts for "yes". It fails without a terminal.
func Confirm(c *cli.Context, question string) error {
	if !IsTerminal(c.App.Reader) {
		return cmdline.Errorf("%s asks for confirmation, which needs a terminal: use --yes", cmdline.CommandPath(c))
	}
	_, _ = fmt.Fprintf(c.App.ErrWriter, "%s. Type yes: ", question)
	line, err := bufio.NewReader(c.App.Reader).ReadString('\n')
	if err != nil || strings.TrimSpace(line) != "yes" {
		return errors.New("canceled: the answer was not yes")
	}
	return nil
}

// Width returns the number of columns, or 0 if to is no terminal: scripts get
// each line whole.
func Width(to io.Writer) int {
	if !IsTerminal(to) {
		return 0
	}
	width, _, _ := term.GetSize(int(to.(*os.File).Fd())) // 0 if unknown
	return cmp.Or(width, standardWidth)
}

const standardWidth = 80

// TokenFromFlags reads --token or --token-file. createdBy is the command that
// creates such a token.
func TokenFromFlags(c *cli.Context, createdBy string) (string, error) {
	token, path := usertext.Word(c.String("token")), c.String("token-file")
	switch {
	case token != "" && path != "":
		return "", cmdline.Errorf("--token and --token-file cannot be combined")
	case token != "":
		return token, nil
	case path == "":
		return "", cmdline.Errorf("%s needs --token TOKEN or --token-file FILE; %s on a member creates a token", cmdline.CommandPath(c), createdBy)
	}
	input := c.App.Reader
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return "", fmt.Errorf("read the token: %w", err)
		}
		defer file.Close()
		input = file
	}
	text, err := io.ReadAll(&TextInput{Input: usertext.LimitReader(input, usertext.MaxSmallFile)})
	if err != nil {
		return "", fmt.Errorf("read the token: %w", err)
	}
	token = usertext.Word(string(text))
	if token == "" {
		return "", fmt.Errorf("%s contains no token; %s on a member creates one", path, createdBy)
	}
	return token, nil
}
