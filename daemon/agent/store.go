// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/internal/durable"
)

// An agent's directory:
//
//	agent.json     its format, the cluster, and who acts as which user
//	users/NAME/    the identity of a user of the cluster: a bundle of package client
//	login/         a login in progress; the next one removes it
//
// A machine becomes an agent when the directory gets its name, with everything in it.
// Without agent.json, or without a rule in it, the agent is logged out. The directory
// stays, so that cleatd can say why the machine has no cluster.

const (
	stateFile = "agent.json"
	usersDir  = "users"
	loginDir  = "login"
)

// ErrState means that an agent's directory or a file of rules is corrupt, or of a newer version.
var ErrState = errors.New("agent: cannot use the stored rules or identities")

// Create logs in with a token and makes dir, which may be logged out, the directory of a
// new agent, whose administrators act as the user of the token. The errors are those of
// [client.Login], or of the disk.
func Create(ctx context.Context, dir, address, token string) error {
	next := dir + ".new"
	if err := os.RemoveAll(next); err != nil { // left by a login that was interrupted
		return err
	}
	if err := os.MkdirAll(filepath.Join(next, usersDir), 0o700); err != nil {
		return err
	}
	b, err := logIn(ctx, next, address, token)
	if err != nil {
		return errors.Join(err, os.RemoveAll(next))
	}
	s := state{Format: stateFormat}
	for _, who := range administrators {
		s.Rules = append(s.Rules, Rule{Who: who, User: userOf(b)})
	}
	if err := s.write(next); err != nil {
		return err
	}
	if !LoggedOut(dir) {
		return durable.Rename(next, dir)
	}
	if err := LogOut(dir); err != nil { // it may have been interrupted
		return err
	}
	for _, name := range []string{usersDir, stateFile} {
		if err := durable.Rename(filepath.Join(next, name), filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return os.Remove(next)
}

// LogOut deletes the rules and identities of an agent that does not run. It can be repeated
// after an interruption.
func LogOut(dir string) error {
	for _, name := range []string{stateFile, usersDir} {
		if err := errors.Join(os.RemoveAll(filepath.Join(dir, name)), durable.SyncDir(dir)); err != nil {
			return err
		}
	}
	return nil
}

// LoggedOut reports whether dir is the directory of an agent that is logged out.
func LoggedOut(dir string) bool {
	exists, _ := Exists(dir) // readState fails, too
	s, err := readState(dir)
	return exists && err == nil && s.loggedOut()
}

// logIn logs in and stores the identity, in place of an older one of the same user.
func logIn(ctx context.Context, dir, address, token string) (*client.Bundle, error) {
	temporary := filepath.Join(dir, loginDir)
	if err := os.RemoveAll(temporary); err != nil {
		return nil, err
	}
	b, err := client.Login(ctx, address, token, temporary)
	if err != nil {
		return nil, errors.Join(err, os.RemoveAll(temporary))
	}
	final := identityDir(dir, userOf(b))
	if err := os.MkdirAll(final, 0o700); err != nil {
		return nil, err
	}
	files, err := os.ReadDir(temporary) // sorted: client.pem comes last, because the others are harmless without it
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if err := durable.Rename(filepath.Join(temporary, f.Name()), filepath.Join(final, f.Name())); err != nil {
			return nil, err
		}
	}
	if err := errors.Join(os.Remove(temporary), durable.SyncDir(filepath.Dir(final)), durable.SyncDir(dir)); err != nil {
		return nil, err
	}
	return loadIdentity(dir, userOf(b))
}

func userOf(b *client.Bundle) string { return b.Certificate().Subject.CommonName }

// identityDir escapes the user's name, which may contain any printable character.
func identityDir(dir, user string) string {
	name := url.PathEscape(user)
	if strings.HasPrefix(name, ".") {
		name = "%2E" + name[1:]
	}
	return filepath.Join(dir, usersDir, name)
}

func loadIdentity(dir, user string) (*client.Bundle, error) {
	return client.Load(identityDir(dir, user) + string(filepath.Separator))
}

// Users returns the identities of the agent in dir. It skips an incomplete one that no
// rule needs, which an interrupted login or removal leaves.
func Users(dir string) ([]*client.Bundle, error) {
	entries, err := os.ReadDir(filepath.Join(dir, usersDir))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrState, err)
	}
	var all []*client.Bundle
	for _, e := range entries {
		path := filepath.Join(dir, usersDir, e.Name())
		b, err := client.Load(path)
		if errors.Is(err, fs.ErrNotExist) && !isNeeded(dir, path) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrState, err)
		}
		all = append(all, b)
	}
	return all, nil
}

// isNeeded reports whether a rule may use the identity at a path.
func isNeeded(dir, path string) bool {
	s, err := readState(dir)
	return err != nil || slices.ContainsFunc(s.Rules, func(r Rule) bool { return identityDir(dir, r.User) == path })
}

func readState(dir string) (state, error) { return readRules(filepath.Join(dir, stateFile)) }

func (s state) write(dir string) error { return s.writeFile(filepath.Join(dir, stateFile)) }

func (s state) loggedOut() bool { return len(s.Rules) == 0 }

// Exists reports whether dir is the directory of an agent.
func Exists(dir string) (bool, error) {
	_, err := os.Stat(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
