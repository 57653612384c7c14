// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/durable"
)

const (
	daemonUnit       = "cleatd.service"
	credentialName   = "cluster.key" // in LoadCredentialEncrypted= of the unit
	sealedCredential = "/etc/credstore.encrypted/cleatd.cluster.key"
)

func caKeySealCommand() *cli.Command {
	return &cli.Command{
		Name:  "seal",
		Usage: "Move this machine's cluster key into an encrypted systemd credential",
		Description: `Afterwards the key is not on the disk in plain text: systemd-creds encrypts it with the
machine's TPM, if there is one, and a key that only root can read. The command checks
that systemd can decrypt the credential, restarts the member with it, and then deletes
the key from the data directory. If a step fails, it stops there, and the member keeps
its key.

Run it as root, and again after "cleatctl ca key rotate", once all members have the new
key. The key must have been exported, or another member must have it, because nothing else
can replace a broken TPM or disk.

Example:
  cleatctl ca key seal`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "credential", Value: sealedCredential, Usage: "Write the credential to `FILE`, from which the unit loads it"},
		},
		Action: withoutArguments(caKeySeal),
	}
}

func caKeySeal(c *cli.Context) error {
	path := c.String("credential")
	id, err := sealClusterKey(c, path)
	if err != nil {
		return fmt.Errorf("seal the cluster key: %w; nothing has changed", err)
	}
	if _, err := runProgram(c.Context, nil, "systemctl", "restart", daemonUnit); err != nil {
		return fmt.Errorf("cluster key %s is sealed in %s, and still in the data directory, but the member did not restart with it: %w; "+
			"journalctl -u cleatd shows why. To go back, delete %s and run systemctl restart %s", id, path, err, path, daemonUnit)
	}
	return withMember(c, timeoutAtLeast(c, 30*time.Second), func(ctx context.Context, s *session) error {
		if _, err := s.admin().RemovePlainKey(ctx, &admin.RemovePlainKeyRequest{}); err != nil {
			return fmt.Errorf("cluster key %s is sealed in %s, and still in the data directory: %s; %s needs LoadCredentialEncrypted=%s:%s",
				id, path, memberMessage(err), daemonUnit, credentialName, path)
		}
		return s.out.printOutcome(keyResult{Key: id, File: path},
			"Sealed cluster key %s in %s: the member uses it, and the data directory no longer has the key", id, path)
	})
}

// sealClusterKey writes the key in use to the credential, and returns the key's ID.
func sealClusterKey(c *cli.Context, path string) (id string, err error) {
	if _, err := exec.LookPath("systemd-creds"); err != nil {
		return "", errors.New("systemd-creds is missing: it needs systemd 250 or later, on the member's machine")
	}
	err = withMember(c, timeoutAtLeast(c, 30*time.Second), func(ctx context.Context, s *session) error {
		if err := checkKeyCopies(ctx, s.admin()); err != nil {
			return err
		}
		reply, err := s.admin().ExportClusterKey(ctx, &admin.ExportClusterKeyRequest{})
		if err != nil {
			return errors.New(memberMessage(err))
		}
		defer clear(reply.Keys)
		id = reply.GetId()
		return writeCredential(ctx, path, reply.Keys)
	})
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w: run the command as root", err)
	}
	return id, err
}

// checkKeyCopies fails if this machine has the only copy of the cluster key, or if its
// credential has an old key that others may still need to fetch the new one.
func checkKeyCopies(ctx context.Context, member admin.AdminClient) error {
	s, err := member.Status(ctx, &admin.StatusRequest{Members: true})
	if err != nil {
		return fmt.Errorf("get the status: %w", err)
	}
	if key := s.GetClusterKey(); key.GetStale() && key.GetPrevious() != "" {
		return fmt.Errorf("an absent member or a joining machine still needs the old key %s: start, unlock or remove that member (cleatctl status), "+
			"or start the machine or revoke its token (cleatctl token list), and repeat the command after a minute", key.GetPrevious())
	}
	if s.GetClusterKey().GetExported() {
		return nil
	}
	for _, m := range s.GetMembers() {
		if key := m.GetStatus().GetClusterKey(); m.GetId() != s.GetMemberId() && key.GetId() == s.GetClusterKey().GetId() && key.GetLocked() == "" {
			return nil
		}
	}
	return errors.New("it was not exported, and no other member has it: run cleatctl ca key export FILE first")
}

// writeCredential encrypts the keys with systemd-creds and replaces the credential
// once they were decrypted again.
func writeCredential(ctx context.Context, path string, keys []byte) error {
	sealed, err := runProgram(ctx, keys, "systemd-creds", "encrypt", "--name="+credentialName, "-", "-")
	if err != nil {
		return err
	}
	again, err := runProgram(ctx, sealed, "systemd-creds", "decrypt", "--name="+credentialName, "-", "-")
	if err != nil {
		return err
	}
	defer clear(again)
	if !bytes.Equal(again, keys) {
		return errors.New("systemd-creds decrypted something else than it had encrypted")
	}
	if err := durable.MkdirAll(filepath.Dir(path)); err != nil { // Debian 12 has none
		return err
	}
	return durable.WriteFile(path, sealed)
}

// runProgram returns a program's standard output. The error has what it printed to
// standard error.
func runProgram(ctx context.Context, stdin []byte, name string, args ...string) ([]byte, error) {
	var stderr strings.Builder
	program := exec.CommandContext(ctx, name, args...)
	program.Stdin, program.Stderr = bytes.NewReader(stdin), &stderr
	stdout, err := program.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w: %s", name, args[0], err, strings.Join(strings.Fields(stderr.String()), " "))
	}
	return stdout, nil
}
