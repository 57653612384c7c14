// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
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
		return usageErrorf("ca key export takes one argument, the FILE to write, not %d", c.NArg())
	}
	if info, err := os.Stat(path); !isStdout(path) && (err == nil && info.Mode().IsRegular() || err != nil && !errors.Is(err, fs.ErrNotExist)) {
		return fmt.Errorf("%s already exists or is not accessible: choose another name", path)
	}
	passphrase, err := export.Passphrase(c.String("passphrase-file"), "Passphrase for "+path, true)
	if err != nil {
		return err
	}
	return withMember(c, timeoutAtLeast(c, 2*time.Minute), func(ctx context.Context, s *session) error {
		reply, err := s.admin().ExportClusterKey(ctx, &admin.ExportClusterKeyRequest{})
		if err != nil {
			return fmt.Errorf("export the cluster key: %s", memberMessage(err))
		}
		defer clear(reply.Keys)
		if err := writeExport(c.App.Writer, path, reply.GetKeys(), passphrase); err != nil {
			return err
		}
		if _, err := s.admin().ConfirmExport(ctx, &admin.ConfirmExportRequest{Id: reply.GetId()}); err != nil {
			return fmt.Errorf("%s was written and verified, but the cluster did not record the export: %s", path, memberMessage(err))
		}
		if isStdout(path) {
			note(c, "exported cluster key %s", reply.GetId())
			return nil
		}
		return s.out.printOutcome(keyResult{Key: reply.GetId(), File: path},
			"Exported cluster key %s to %s: keep the file and its passphrase apart from the backups", reply.GetId(), path)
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
	return writeOutputFile(stdout, path, file, 0o600)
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
				return usageErrorf("ca key decrypt takes one argument, the exported FILE, not %d", c.NArg())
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
		return usageErrorf("ca key rotate takes no argument, not %q", c.Args().First())
	}
	if wait < time.Second || wait > time.Hour {
		return usageErrorf("invalid --wait %s: use a duration between 1s and 1h", wait)
	}
	return withMember(c, timeoutAtLeast(c, wait+30*time.Second), func(ctx context.Context, s *session) error {
		reply, err := s.admin().RotateClusterKey(ctx, &admin.RotateClusterKeyRequest{PatienceSeconds: int64(wait / time.Second)})
		if err != nil {
			err = explainLostAnswer(err, "run the command again to continue the rotation")
			return fmt.Errorf("rotate the cluster key: %s", memberMessage(err))
		}
		done := keyResult{Key: reply.GetNew(), Old: reply.GetOld(), Missing: hexid.Each(hexid.Short, reply.GetMissing())}
		text := fmt.Sprintf("Rotated the cluster key to %s; ", done.Key)
		if len(done.Missing) == 0 {
			text += "all members have it and delete " + done.Old + " unless a joining machine still needs it"
		} else {
			text += fmt.Sprintf("the members delete %s once %s have the new one, which are down or locked", done.Old, strings.Join(done.Missing, ", "))
		}
		return s.out.printOutcome(done, "%s. Export the new key: cleatctl ca key export FILE", text)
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
		return usageErrorf("ca lock takes no argument, not %q", c.Args().First())
	}
	remove := c.Bool("remove-file")
	if remove && !c.Bool("yes") {
		if err := confirm(c, "Delete the cluster key from this machine? It can only be restored from an export or another member"); err != nil {
			return err
		}
	}
	return withSocketSession(c, adminFormats, func(ctx context.Context, s *session) error {
		if _, err := s.admin().LockCA(ctx, &admin.LockCARequest{RemoveFile: remove}); err != nil {
			return fmt.Errorf("lock the CA: %s", memberMessage(err))
		}
		if remove {
			return s.out.printOutcome(keyResult{}, "Locked the CA on this member and deleted its cluster key: it cannot issue certificates until cleatctl ca unlock FILE")
		}
		return s.out.printOutcome(keyResult{}, "Locked the CA on this member: it cannot issue certificates until cleatctl ca unlock")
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
		return usageErrorf("ca unlock takes at most one argument, the key FILE, not %d", c.NArg())
	}
	var keys []byte
	if file := c.Args().First(); file != "" {
		var err error
		if keys, err = export.Read(file, c.String("passphrase-file")); err != nil {
			return fmt.Errorf("read the cluster key: %w", err)
		}
		defer clear(keys)
	}
	return withMember(c, timeoutAtLeast(c, 10*time.Second), func(ctx context.Context, s *session) error {
		reply, err := s.admin().UnlockCA(ctx, &admin.UnlockCARequest{Keys: keys})
		if err != nil {
			return fmt.Errorf("unlock the CA: %s", memberMessage(err))
		}
		return s.out.printOutcome(keyResult{Key: reply.GetId()}, "Unlocked the CA on this member with cluster key %s", reply.GetId())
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
