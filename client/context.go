// SPDX-License-Identifier: Apache-2.0

package client

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cleatd/cleat/internal/durable"
)

// A context is a named bundle that "cleatctl login" creates:
//
//	<the user's configuration directory>/cleat/contexts/NAME/   a bundle
//	<the user's configuration directory>/cleat/current          the NAME of the current context
//
// The configuration directory is that of [os.UserConfigDir].

var (
	// ErrNoContext means that there is no context of that name, or none at all.
	ErrNoContext = errors.New("client: no such context")
	// ErrContextName means that the name is not a valid directory name on every system.
	ErrContextName = errors.New("client: not a name for a context")
)

var contextName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$`)

func configDir() (string, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return "", fmt.Errorf("find the configuration directory: %w", err)
	}
	return filepath.Join(dir, "cleat"), nil
}

// ContextDir returns the directory of a context, which need not exist. The error is
// ErrContextName for an invalid name.
func ContextDir(name string) (string, error) {
	if !contextName.MatchString(name) {
		return "", fmt.Errorf("%w: %q: at most 64 letters, digits, points, hyphens and underscores, the first of them a letter or digit", ErrContextName, name)
	}
	dir, err := configDir()
	return filepath.Join(dir, "contexts", name), err
}

// Contexts returns the sorted names of all contexts. A user without a configuration
// directory has none.
func Contexts() ([]string, error) {
	dir, err := configDir()
	if err != nil {
		return nil, nil
	}
	entries, err := os.ReadDir(filepath.Join(dir, "contexts"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var names []string
	for _, entry := range entries {
		if entry.IsDir() && contextName.MatchString(entry.Name()) {
			names = append(names, entry.Name())
		}
	}
	return names, nil // ReadDir sorts
}

// CurrentContext returns the name of the current context, or "".
func CurrentContext() (string, error) {
	dir, err := configDir()
	if err != nil {
		return "", nil // without this directory there are no contexts
	}
	text, err := os.ReadFile(filepath.Join(dir, "current"))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return strings.TrimSpace(string(text)), err
}

// UseContext sets the current context. The error is ErrNoContext if it does not
// exist.
func UseContext(name string) error {
	dir, err := existingDir(name)
	if err != nil {
		return err
	}
	return writeFile(filepath.Join(filepath.Dir(filepath.Dir(dir)), "current"), []byte(name+"\n"))
}

// ForgetContext deletes a context with its private key. The error is ErrNoContext if
// it does not exist.
func ForgetContext(name string) error {
	dir, err := existingDir(name)
	if err != nil {
		return err
	}
	// The current name goes first, then the file that every use needs.
	if current, err := CurrentContext(); err == nil && current == name {
		if err := durable.Remove(filepath.Join(filepath.Dir(filepath.Dir(dir)), "current")); err != nil {
			return err
		}
	}
	if err := durable.Remove(filepath.Join(dir, identityFile)); err != nil {
		return err
	}
	return os.RemoveAll(dir)
}

func existingDir(name string) (string, error) {
	dir, err := ContextDir(name)
	if err != nil {
		return "", err
	}
	if info, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) || err == nil && !info.IsDir() {
		return "", fmt.Errorf("%w: %q, which would be %s", ErrNoContext, name, dir)
	} else if err != nil {
		return "", err
	}
	return dir, nil
}

// writeFile replaces a file, which only its owner can read. Several processes may do
// that at once: a login and a renewal, for one.
func writeFile(path string, content []byte) error {
	f, err := durable.Create(path)
	if err != nil {
		return err
	}
	if _, err := f.Write(content); err != nil {
		return errors.Join(err, f.Discard())
	}
	return f.Commit()
}
