// SPDX-License-Identifier: Apache-2.0

package export

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"

	"golang.org/x/term"

	"github.com/cleatd/cleat/internal/usertext"
)

// ErrAsk means that there is no passphrase: no terminal to ask at, or two different
// answers.
var ErrAsk = errors.New("export: no passphrase")

// Passphrase reads the first line of a file. If file is "" it asks at the terminal,
// twice if the passphrase is for a new file.
func Passphrase(file, prompt string, twice bool) (string, error) {
	if file != "" {
		line, _, err := firstLine(file)
		return line, err
	}
	terminal, err := openTerminal()
	if err != nil {
		return "", fmt.Errorf("%w: there is no terminal: use --passphrase-file", ErrAsk)
	}
	defer func() { _ = terminal.Close() }() // nothing was written
	typed, err := ask(terminal, prompt)
	if err != nil || !twice {
		return typed, err
	}
	again, err := ask(terminal, "Again")
	if err == nil && again != typed {
		err = fmt.Errorf("%w: the two passphrases differ", ErrAsk)
	}
	return typed, err
}

func openTerminal() (*os.File, error) {
	if runtime.GOOS == "windows" {
		return os.OpenFile("CONIN$", os.O_RDWR, 0)
	}
	return os.OpenFile("/dev/tty", os.O_RDWR, 0)
}

func ask(terminal *os.File, prompt string) (string, error) {
	_, _ = fmt.Fprintf(os.Stderr, "%s: ", prompt) // without the prompt the user can still type
	typed, err := term.ReadPassword(int(terminal.Fd()))
	_, _ = fmt.Fprintln(os.Stderr)
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrAsk, err)
	}
	defer clear(typed)
	return string(typed), nil
}

// firstLine returns the first line as its writer meant it, and exactly as it is in the
// file, with which older versions encrypted.
func firstLine(file string) (line, exact string, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return "", "", fmt.Errorf("%w: %w", ErrAsk, err)
	}
	defer clear(text)
	if len(text) >= 2 && (text[0] == 0) != (text[1] == 0) { // nobody could type the resulting passphrase
		return "", "", fmt.Errorf("%w: %s is in UTF-16 without a byte order mark: save it in UTF-8", ErrAsk, file)
	}
	exact, _, _ = strings.Cut(string(text), "\n")
	exact = strings.TrimSuffix(exact, "\r")
	line, _, _ = strings.Cut(string(usertext.Decode(text)), "\n")
	line = strings.TrimSpace(line)
	if line == "" {
		return "", "", fmt.Errorf("%w: the first line of %s is empty", ErrAsk, file)
	}
	return line, exact, nil
}

// Read returns the contents of a cluster.key from a file, which may be encrypted.
// The error is ErrAsk, ErrPassphrase, ErrFile, or the disk's.
func Read(path, passphraseFile string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // it was only read
	text, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	if err != nil {
		return nil, err
	}
	if !Is(text) {
		text = usertext.Decode(text)
		if len(text) > maxBytes || !bytes.Contains(text, []byte("CLUSTER KEY")) {
			return nil, fmt.Errorf("%s: %w; use a file from cleatctl ca key export, or a cluster.key", path, ErrFile)
		}
		return text, nil
	}
	passphrase, err := Passphrase(passphraseFile, "Passphrase of "+path, false)
	if err != nil {
		return nil, err
	}
	keys, err := Decrypt(text, passphrase)
	if passphraseFile != "" && errors.Is(err, ErrPassphrase) {
		if _, exact, readErr := firstLine(passphraseFile); readErr == nil && exact != passphrase {
			keys, err = Decrypt(text, exact)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return keys, nil
}
