// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bufio"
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
)

// textInput reads text as editors and shells save it: it removes a byte order
// mark, and decodes UTF-16 that begins with one, as PowerShell writes it.
type textInput struct {
	input   io.Reader
	decoded io.Reader
}

// Read looks beyond the first byte only if that can begin a mark, because on a terminal
// a line may be a single byte.
func (t *textInput) Read(p []byte) (int, error) {
	if t.decoded == nil {
		buffered := bufio.NewReader(t.input)
		t.decoded = buffered
		if first, err := buffered.Peek(1); err == nil && first[0] >= 0xef {
			t.decoded = transform.NewReader(buffered, unicode.BOMOverride(encoding.Nop.NewDecoder()))
		}
	}
	return t.decoded.Read(p)
}

// isTerminal reports whether a standard stream is a terminal, and thus an *os.File.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// promptPassword reads a line without echo. Standard input must be a terminal.
func promptPassword(c *cli.Context, prompt string) (string, error) {
	_, _ = fmt.Fprint(c.App.ErrWriter, prompt)
	typed, err := term.ReadPassword(int(c.App.Reader.(*os.File).Fd()))
	_, _ = fmt.Fprintln(c.App.ErrWriter)
	return string(typed), err
}

// confirm prompts for "yes". It fails without a terminal.
func confirm(c *cli.Context, question string) error {
	if !isTerminal(c.App.Reader) {
		return usageErrorf("%s asks for confirmation, which needs a terminal: use --yes", commandPath(c))
	}
	_, _ = fmt.Fprintf(c.App.ErrWriter, "%s. Type yes: ", question)
	line, err := bufio.NewReader(c.App.Reader).ReadString('\n')
	if err != nil || strings.TrimSpace(line) != "yes" {
		return errors.New("canceled: the answer was not yes")
	}
	return nil
}
