// SPDX-License-Identifier: Apache-2.0

package access

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/export"
)

func caKeyCommand() *cli.Command {
	return &cli.Command{
		Name:  "key",
		Usage: "Manage the cluster key, which encrypts the CA's private keys",
		Description: `Each member has the cluster key in its data directory or as a systemd credential.
Anyone who has the cluster key and a member's data or a backup can issue certificates.

Example:
  cleatctl ca key export cluster-key.age`,
		Subcommands: []*cli.Command{caKeyExportCommand(), caKeyDecryptCommand(), caKeyRotateCommand(), caKeySealCommand()},
	}
}

func caKeyExportCommand() *cli.Command {
	return &cli.Command{
		Name:      "export",
		Usage:     "Export the cluster key to a passphrase-protected file",
		ArgsUsage: "FILE",
		Description: `If all members are lost, this file and a backup restore the cluster with its CA:
"cleatctl snapshot restore --cluster-key FILE". Keep it apart from the backups, and
export the key again after "cleatctl ca key rotate". The command prompts for the
passphrase. The file has the format of age; "age -d" reads it.

Examples:
  cleatctl ca key export cluster-key.age
  cleatctl ca key export /media/usb/cluster-key.age --passphrase-file pass.txt`,
		Flags:  []cli.Flag{passphraseFile()},
		Action: caKeyExport,
	}
}

func caKeyExport(c *cli.Context) error {
	path := c.Args().First()
	if c.NArg() != 1 || path == "" {
		return cmdline.Errorf("ca key export takes one argument, the FILE to write, not %d", c.NArg())
	}
	if info, err := os.Stat(path); !output.IsStdout(path) && (err == nil && info.Mode().IsRegular() || err != nil && !errors.Is(err, fs.ErrNotExist)) {
		return fmt.Errorf("%s already exists or is not accessible: choose another name", path)
	}
	passphrase, err := export.Passphrase(c.String("passphrase-file"), "Passphrase for "+path, true)
	if err != nil {
		return err
	}
	return connect.WithMember(c, connect.TimeoutAtLeast(c, 2*time.Minute), func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().ExportClusterKey(ctx, &admin.ExportClusterKeyRequest{})
		if err != nil {
			return fmt.Errorf("export the cluster key: %s", cmdline.MemberMessage(err))
		}
		defer clear(response.Keys)
		if err := writeExport(c.App.Writer, path, response.GetKeys(), passphrase); err != nil {
			return err
		}
		if _, err := s.Admin().ConfirmExport(ctx, &admin.ConfirmExportRequest{Id: response.GetId()}); err != nil {
			return fmt.Errorf("%s was written and verified, but the cluster did not record the export: %s", path, cmdline.MemberMessage(err))
		}
		if output.IsStdout(path) {
			terminal.Note(c, "exported cluster key %s", response.GetId())
			return nil
		}
		return s.Out.PrintOutcome(keyResult{Key: response.GetId(), File: path},
			"Exported cluster key %s to %s: keep the file and its passphrase apart from the backups", response.GetId(), path)
	})
}

// writeExport encrypts the keys and verifies the result before it writes the file.
func writeExport(stdout io.Writer, path string, keys []byte, passphrase string) error {
	file, err := export.Encrypt(keys, passphrase)
	if err != nil {
		return err
	}
	if again, err := export.Decrypt(file, passphrase); err != nil || string(again) != string(keys) {
		return fmt.Errorf("verify the export: %w", err)
	}
	return output.WriteFile(stdout, path, file, 0o600)
}

func caKeyDecryptCommand() *cli.Command {
	return &cli.Command{
		Name:      "decrypt",
		Usage:     "Decrypt an exported cluster key to standard output",
		ArgsUsage: "FILE",
		Description: `Needs no member. Use it in a pipe: anyone who reads its output and a backup can issue
certificates.

Example:
  cleatctl ca key decrypt cluster-key.age >/dev/null && echo The passphrase is correct`,
		Flags: []cli.Flag{passphraseFile()},
		Action: func(c *cli.Context) error {
			if c.NArg() != 1 {
				return cmdline.Errorf("ca key decrypt takes one argument, the exported FILE, not %d", c.NArg())
			}
			keys, err := export.Read(c.Args().First(), c.String("passphrase-file"))
			if err != nil {
				return fmt.Errorf("read the cluster key: %w", err)
			}
			defer clear(keys)
			_, err = c.App.Writer.Write(keys)
			return err
		},
	}
}

func caKeyRotateCommand() *cli.Command {
	return &cli.Command{
		Name:  "rotate",
		Usage: "Replace the cluster key",
		Description: `The members get the new key from each other and store it before the CA's private keys
are encrypted with it. They delete the old key once all members have the new one; a
member that is down gets it when it returns. Certificates do not change. If the command
is interrupted, run it again. Afterwards, export the new key, and run "cleatctl ca key seal"
on each member that has the old one as a systemd credential.

Anyone who had the old key may have decrypted the CA's private keys. To replace those,
use "cleatctl ca rotate".

Example:
  cleatctl ca key rotate`,
		Flags: []cli.Flag{
			&cli.DurationFlag{Name: "wait", Value: 10 * time.Second, Usage: "Wait `DURATION` for all members; after that a majority is enough"},
		},
		Action: caKeyRotate,
	}
}

func caKeyRotate(c *cli.Context) error {
	wait := c.Duration("wait")
	if c.NArg() > 0 {
		return cmdline.Errorf("ca key rotate takes no argument, not %q", c.Args().First())
	}
	if wait < time.Second || wait > time.Hour {
		return cmdline.Errorf("invalid --wait %s: use a duration between 1s and 1h", wait)
	}
	return connect.WithMember(c, connect.TimeoutAtLeast(c, wait+30*time.Second), func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().RotateClusterKey(ctx, &admin.RotateClusterKeyRequest{PatienceSeconds: int64(wait / time.Second)})
		if err != nil {
			err = explainLostResponse(err, "run the command again to continue the rotation")
			return fmt.Errorf("rotate the cluster key: %s", cmdline.MemberMessage(err))
		}
		done := keyResult{Key: response.GetNew(), Old: response.GetOld(), Missing: hexid.Each(hexid.Short, response.GetMissing())}
		text := fmt.Sprintf("Rotated the cluster key to %s; ", done.Key)
		if len(done.Missing) == 0 {
			text += "all members have it and delete " + done.Old + " unless a joining machine still needs it"
		} else {
			text += fmt.Sprintf("the members delete %s once %s have the new one, which are down or locked", done.Old, strings.Join(done.Missing, ", "))
		}
		return s.Out.PrintOutcome(done, "%s. Export the new key: cleatctl ca key export FILE", text)
	})
}

func caLockCommand() *cli.Command {
	return &cli.Command{
		Name:  "lock",
		Usage: "Stop this machine's member from issuing certificates",
		Description: `The member forgets the cluster key. It continues to serve requests and to check
certificates, but cannot issue or renew any, including its own, and cannot let machines
join. It stays locked after a restart, until "cleatctl ca unlock".

--remove-file also deletes the cluster key from the data directory. That is refused
unless the key was exported or another member has it.

Examples:
  cleatctl ca lock
  cleatctl ca lock --remove-file --yes`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "remove-file", Usage: "Delete cluster.key from the data directory after confirmation"},
			&cli.BoolFlag{Name: "yes", Usage: "Do not ask for confirmation"},
		},
		Action: caLock,
	}
}

func caLock(c *cli.Context) error {
	if c.NArg() > 0 {
		return cmdline.Errorf("ca lock takes no argument, not %q", c.Args().First())
	}
	remove := c.Bool("remove-file")
	if remove && !c.Bool("yes") {
		if err := terminal.Confirm(c, "Delete the cluster key from this machine? It can only be restored from an export or another member"); err != nil {
			return err
		}
	}
	return connect.WithSocket(c, output.AdminFormats, func(ctx context.Context, s *connect.Session) error {
		if _, err := s.Admin().LockCA(ctx, &admin.LockCARequest{RemoveFile: remove}); err != nil {
			return fmt.Errorf("lock the CA: %s", cmdline.MemberMessage(err))
		}
		if remove {
			return s.Out.PrintOutcome(keyResult{}, "Locked the CA on this member and deleted its cluster key: it cannot issue certificates until cleatctl ca unlock FILE")
		}
		return s.Out.PrintOutcome(keyResult{}, "Locked the CA on this member: it cannot issue certificates until cleatctl ca unlock")
	})
}

func caUnlockCommand() *cli.Command {
	return &cli.Command{
		Name:      "unlock",
		Usage:     "Let this machine's member issue certificates again",
		ArgsUsage: "[FILE]",
		Description: `Without FILE, the member reads the cluster key from its data directory or from systemd.
FILE is an export of "cleatctl ca key export", or the cluster.key of another member;
the member then stores the key in its data directory.

Examples:
  cleatctl ca unlock
  cleatctl ca unlock cluster-key.age`,
		Flags:  []cli.Flag{passphraseFile()},
		Action: caUnlock,
	}
}

func caUnlock(c *cli.Context) error {
	if c.NArg() > 1 {
		return cmdline.Errorf("ca unlock takes at most one argument, the key FILE, not %d", c.NArg())
	}
	var keys []byte
	if file := c.Args().First(); file != "" {
		var err error
		keys, err = export.Read(file, c.String("passphrase-file"))
		if err != nil {
			return fmt.Errorf("read the cluster key: %w", err)
		}
		defer clear(keys)
	}
	return connect.WithMember(c, connect.TimeoutAtLeast(c, 10*time.Second), func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().UnlockCA(ctx, &admin.UnlockCARequest{Keys: keys})
		if err != nil {
			return fmt.Errorf("unlock the CA: %s", cmdline.MemberMessage(err))
		}
		return s.Out.PrintOutcome(keyResult{Key: response.GetId()}, "Unlocked the CA on this member with cluster key %s", response.GetId())
	})
}

func passphraseFile() cli.Flag {
	return &cli.StringFlag{Name: "passphrase-file", Usage: "Read the passphrase from the first line of `FILE` instead of prompting"}
}

// keyResult is the JSON output of the commands for the cluster key.
type keyResult struct {
	Key     string   `json:"key,omitempty"`
	Old     string   `json:"old,omitempty"`
	File    string   `json:"file,omitempty"`
	Missing []string `json:"missing,omitempty"`
}

const (
	daemonUnit       = "cleatd.service"
	credentialName   = "cluster.key" // in LoadCredentialEncrypted= of the unit
	sealedCredential = "/etc/credstore.encrypted/cleatd.cluster.key"
	plainCredential  = "/etc/credstore/cleatd.cluster.key"
)

func caKeySealCommand() *cli.Command {
	return &cli.Command{
		Name:  "seal",
		Usage: "Move this machine's cluster key into an encrypted systemd credential",
		Description: `Afterwards the key is not on the disk in plain text: systemd-creds encrypts it with the
machine's TPM, if there is one, and a key that only root can read. The command checks
that systemd can decrypt the credential, restarts the member with it, and then deletes
the key from the data directory. If a step fails, it stops there, and the member keeps
its key. Updates of Secure Boot or the kernel do not invalidate the credential.

Run it as root, and again after "cleatctl ca key rotate", once all members have the new
key. The key must have been exported, or another member must have it, because nothing else
can replace a broken TPM or disk.

Example:
  cleatctl ca key seal`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "credential", Value: sealedCredential, Usage: "Write the credential to `FILE`, from which the unit loads it"},
		},
		Action: cmdline.WithoutArguments(caKeySeal),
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
	return connect.WithMember(c, connect.TimeoutAtLeast(c, 30*time.Second), func(ctx context.Context, s *connect.Session) error {
		if _, err := s.Admin().RemovePlainKey(ctx, &admin.RemovePlainKeyRequest{}); err != nil {
			return fmt.Errorf("cluster key %s is sealed in %s, and still in the data directory: %s; %s needs LoadCredentialEncrypted=%s:%s",
				id, path, cmdline.MemberMessage(err), daemonUnit, credentialName, path)
		}
		if _, err := os.Stat(plainCredential); err == nil {
			terminal.Note(c, "%s still has a cluster key in plain text, which the member no longer uses: delete it", plainCredential)
		}
		return s.Out.PrintOutcome(keyResult{Key: id, File: path},
			"Sealed cluster key %s in %s: the member uses it, and the data directory no longer has the key", id, path)
	})
}

// sealClusterKey writes the key in use to the credential, and returns the key's ID.
func sealClusterKey(c *cli.Context, path string) (id string, err error) {
	if _, err := exec.LookPath("systemd-creds"); err != nil {
		return "", errors.New("systemd-creds is missing: it needs systemd 250 or later, on the member's machine")
	}
	const timeout = 2 * time.Minute // for four operations of a slow TPM
	err = connect.WithMember(c, connect.TimeoutAtLeast(c, timeout), func(ctx context.Context, s *connect.Session) error {
		if err := checkKeyCopies(ctx, s.Admin()); err != nil {
			return err
		}
		response, err := s.Admin().ExportClusterKey(ctx, &admin.ExportClusterKeyRequest{})
		if err != nil {
			return errors.New(cmdline.MemberMessage(err))
		}
		defer clear(response.Keys)
		id = response.GetId()
		return writeCredential(ctx, path, response.Keys)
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

// writeCredential replaces the credential with the encrypted keys.
//
// The credential must not depend on how the machine boots. Before version 258, systemd binds it to
// PCR 7 by default, which every update of Secure Boot's lists changes, on all members at once. But
// systemd 252 cannot decrypt a credential that is bound to no PCR. There it is bound to PCR 22,
// which is reserved for a dynamic launch: the TPM lets neither the firmware nor Linux extend it.
func writeCredential(ctx context.Context, path string, keys []byte) error {
	sealed, err := encryptCredential(ctx, keys, "")
	if err != nil {
		sealed, err = encryptCredential(ctx, keys, "22")
	}
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(filepath.Dir(path)); err != nil { // Debian 12 has none
		return err
	}
	return durable.WriteFile(path, sealed)
}

// encryptCredential fails unless systemd-creds also decrypts its result. Without a TPM, it ignores pcrs.
func encryptCredential(ctx context.Context, keys []byte, pcrs string) ([]byte, error) {
	sealed, err := runProgram(ctx, keys, "systemd-creds", "encrypt", "--name="+credentialName, "--tpm2-pcrs="+pcrs, "-", "-")
	if err != nil {
		return nil, err
	}
	again, err := runProgram(ctx, sealed, "systemd-creds", "decrypt", "--name="+credentialName, "-", "-")
	if err != nil {
		return nil, err
	}
	defer clear(again)
	if !bytes.Equal(again, keys) {
		return nil, errors.New("systemd-creds decrypted something else than it had encrypted")
	}
	return sealed, nil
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
