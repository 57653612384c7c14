// SPDX-License-Identifier: Apache-2.0

package access

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/durable"
)

func certCommand() *cli.Command {
	return &cli.Command{
		Name:  "cert",
		Usage: "Issue, list and revoke certificates",
		Description: `Example:
  cleatctl cert issue alice --out alice-cert
  cleatctl cert list
  cleatctl cert revoke alice --reason key-compromise`,
		Subcommands: []*cli.Command{
			certIssueCommand(), certSecretCommand(), certListCommand(), certShowCommand(), certRevokeCommand(), certCRLCommand(),
		},
	}
}

func certIssueCommand() *cli.Command {
	return &cli.Command{
		Name:      "issue",
		Usage:     "Create a private key and a client certificate",
		ArgsUsage: "NAME",
		Description: `Run it on a member; it uses the Unix socket. It writes NAME.crt, NAME.key and ca.crt,
readable only by their owner, and etcd.yaml, which etcd's Go client reads. Copy them to
the machine on which the client runs, and correct the paths in etcd.yaml. The client
authenticates as user NAME. The private key is created locally and is not sent to the
cluster.

The certificate does not renew itself. Before it expires, repeat the command with --force
and restart the client; "cleatctl status" names connected clients that are due. A
client that uses "cleatctl login" instead can renew its own with "cleatctl renew".

Files that --force overwrites keep their owner, group and mode. An etcd.yaml for another
certificate is not overwritten.

Examples:
  cleatctl cert issue alice
  cleatctl cert issue app --out /etc/app/cleat --owner app
  cleatctl cert issue backup --out /etc/backup/cleat --ttl 2160h`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "out", Value: ".", Usage: "Write the files to `DIR`, which is created if necessary"},
			&cli.DurationFlag{Name: "ttl", DefaultText: "the CA's default, usually 90 days", Usage: "Let the certificate expire after `DURATION`, such as 720h"},
			&cli.BoolFlag{Name: "force", Usage: "Overwrite existing files"},
			&cli.StringFlag{Name: "owner", DefaultText: "you, or the owner of the overwritten file", Usage: "Give the files, and a new DIR, to `USER` and the user's group"},
		},
		Action: certIssue,
	}
}

func certIssue(c *cli.Context) error {
	name := c.Args().First()
	if c.NArg() != 1 || name == "" || strings.HasPrefix(name, ".") || strings.ContainsAny(name, "/\x00") {
		return cmdline.Errorf("cert issue needs NAME, the user name of the client and the name of its files")
	}
	if err := cmp.Or(cmdline.CheckNewName(name), cmdline.CheckNewPath(c.String("out"))); err != nil {
		return err
	}
	if c.Duration("ttl") < 0 {
		return cmdline.Errorf("invalid --ttl %s: use a positive duration", c.Duration("ttl"))
	}
	files := newCertFiles(c.String("out"), name)
	if owner := c.String("owner"); owner != "" {
		var err error
		files.owner, err = durable.LookupOwner(owner)
		if err != nil {
			return cmdline.Errorf("invalid --owner: %v", err)
		}
	} else if c.IsSet("owner") {
		return cmdline.Errorf("--owner is empty: use the name of a user of this machine")
	}
	if !c.Bool("force") {
		if err := files.checkAbsent(); err != nil {
			return err
		}
	}
	return connect.WithSocket(c, output.AnyFormat, func(ctx context.Context, s *connect.Session) error {
		issued, key, err := issueCertificate(ctx, s, name, false)
		if err != nil {
			return err
		}
		if err := files.write(key, issued.GetChainPem(), issued.GetBundlePem(), c.Bool("force")); err != nil {
			return err
		}
		endpoints := clientURLs(ctx, s)
		if err := files.writeConfig(endpoints, c.Bool("force")); err != nil {
			return err
		}
		if err := sayNext(s, files, endpoints, issued); err != nil {
			return err
		}
		if s.Out.Format != output.JSONFormat {
			terminal.Note(c, "the certificate does not renew itself: before %s, run %s, and restart the application with the new files",
				issued.GetNotAfter().AsTime().Format(time.RFC3339), renewalCommand(c, name))
		}
		return nil
	})
}

// renewalCommand returns the command that replaces the files, from any working directory.
// It needs no --owner, since overwritten files keep theirs.
func renewalCommand(c *cli.Context, name string) string {
	dir, err := filepath.Abs(c.String("out"))
	if err != nil {
		dir = c.String("out")
	}
	command := fmt.Sprintf("cleatctl cert issue %s --out %s --force", output.ShellWord(name), output.ShellWord(dir))
	if ttl := c.Duration("ttl"); ttl > 0 {
		command += " --ttl " + ttl.String()
	}
	return command
}

// issueCertificate makes a private key, and asks the cluster CA for a client certificate
// that is valid for --ttl. scheduled says that this process will replace it.
func issueCertificate(ctx context.Context, s *connect.Session, name string, scheduled bool) (_ *admin.IssueCertificateResponse, keyPEM []byte, _ error) {
	request, keyPEM, err := signingRequest(name)
	if err != nil {
		return nil, nil, err
	}
	issued, err := s.Admin().IssueCertificate(ctx, &admin.IssueCertificateRequest{
		Csr: request, Profile: "client", TtlSeconds: int64(s.CLI.Duration("ttl") / time.Second), Scheduled: scheduled,
	})
	if err != nil {
		return nil, nil, fmt.Errorf("issue a certificate for %s: %w", name, err)
	}
	return issued, keyPEM, nil
}

// signingRequest makes a key, in PEM, and the request to certify it.
func signingRequest(name string) (request, keyPEM []byte, err error) {
	key, request, err := certificate.NewRequest(name)
	if err != nil {
		return nil, nil, err
	}
	keyPEM, err = certificate.EncodeWithKey(key)
	return request, keyPEM, err
}

// clientURLs returns where clients reach the members, this one first. The member list
// has the advertised addresses, which are in the certificates; a listener's own address
// may be 0.0.0.0. It returns none if the member does not respond, since the certificate
// is written and valid.
func clientURLs(ctx context.Context, s *connect.Session) []string {
	response, err := s.MemberList(ctx, clientv3.WithSerializable())
	if err != nil {
		return nil
	}
	var own, others []string
	for _, member := range response.Members {
		switch {
		case member.ID == response.Header.GetMemberId():
			own = append(own, member.ClientURLs...)
		case !member.IsLearner:
			others = append(others, member.ClientURLs...)
		}
	}
	return append(own, others...)
}

// issuedFiles is the JSON output of cert issue.
type issuedFiles struct {
	Cert     string    `json:"cert"`
	Key      string    `json:"key"`
	CACert   string    `json:"cacert"`
	Endpoint string    `json:"endpoint"`
	NotAfter time.Time `json:"not_after"`
	Serial   string    `json:"serial"`
}

// sayNext prints the names of the files and commands that use them.
func sayNext(s *connect.Session, files certFiles, endpoints []string, r *admin.IssueCertificateResponse) error {
	address := "HOST:2379"
	if len(endpoints) > 0 {
		address = strings.TrimPrefix(endpoints[0], "https://")
	}
	until := r.GetNotAfter().AsTime()
	issued := issuedFiles{files.cert, files.key, files.ca, address, until, r.GetSerial()}
	if strings.Contains(address, "://") { // a trial's
		return s.Out.PrintOutcome(issued,
			`wrote %s, %s and %s, valid until %s; this member serves plaintext, so connect without them:
  cleatctl --endpoints=%s get foo
  etcdctl --endpoints=%[5]s get foo`,
			files.cert, files.key, files.ca, until.Format(time.RFC3339), output.ShellWord(address))
	}
	return s.Out.PrintOutcome(issued,
		`wrote %s, %s and %s, valid until %s; use them with
  cleatctl --endpoints=%s --cacert=%s --cert=%s --key=%s get foo
  etcdctl --endpoints=https://%s --cacert=%s --cert=%s --key=%s get foo`,
		files.cert, files.key, files.ca, until.Format(time.RFC3339),
		address, output.ShellWord(files.ca), output.ShellWord(files.cert), output.ShellWord(files.key),
		address, output.ShellWord(files.ca), output.ShellWord(files.cert), output.ShellWord(files.key))
}

type certFiles struct {
	cert, key, ca string
	config        string // for etcd's Go client
	owner         durable.Owner
}

func newCertFiles(dir, name string) certFiles {
	return certFiles{
		cert: filepath.Join(dir, name+".crt"),
		key:  filepath.Join(dir, name+".key"),
		ca:   filepath.Join(dir, "ca.crt"),

		config: filepath.Join(dir, "etcd.yaml"),
		owner:  durable.KeepOwner,
	}
}

// checkAbsent refuses to replace a certificate or a key. It is called before a
// certificate is issued.
func (b certFiles) checkAbsent() error {
	for _, path := range []string{b.cert, b.key} {
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s already exists: choose another --out DIR, or overwrite it with --force", path)
		}
	}
	return nil
}

// write writes each file atomically. Without force it refuses to replace the
// ca.crt of another CA, which certificates issued before may need.
func (b certFiles) write(key, chain, roots []byte, force bool) error {
	if err := b.makeDir(filepath.Dir(b.cert)); err != nil {
		return err
	}
	old, err := os.ReadFile(b.ca)
	if err == nil && !bytes.Equal(old, roots) && !force {
		return fmt.Errorf("%s contains other CA certificates: choose another --out DIR, or overwrite it with --force", b.ca)
	}
	for _, file := range []struct {
		path    string
		content []byte
	}{{b.ca, roots}, {b.key, key}, {b.cert, chain}} {
		if err := output.WriteOwnedFile(nil, file.path, file.content, 0o600, b.owner); err != nil {
			return err
		}
	}
	return nil
}

// makeDir creates a directory with its parents. All that it creates gets the owner, who
// could not enter it otherwise.
func (b certFiles) makeDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := b.makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := durable.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if b.owner == durable.KeepOwner {
		return nil
	}
	return os.Chown(dir, b.owner.UID, b.owner.GID)
}

// writeConfig writes the file that clientv3's package yaml reads. Certificates in one
// directory share it, so that it is only replaced if it is for this one.
func (b certFiles) writeConfig(endpoints []string, force bool) error {
	if len(endpoints) == 0 {
		return nil
	}
	paths := []string{b.ca, b.cert, b.key}
	for i, path := range paths {
		absolute, err := filepath.Abs(path)
		if err != nil {
			return err
		}
		paths[i] = absolute
	}
	own := fmt.Sprintf("cert-file: %q\n", paths[1])
	old, err := os.ReadFile(b.config)
	if err == nil && !(force && strings.Contains(string(old), own)) {
		return nil
	}
	text := "endpoints:\n"
	for _, endpoint := range endpoints {
		text += fmt.Sprintf("  - %q\n", endpoint)
	}
	text += fmt.Sprintf("trusted-ca-file: %q\n%skey-file: %q\n", paths[0], own, paths[2])
	return output.WriteOwnedFile(nil, b.config, []byte(text), 0o600, b.owner)
}
