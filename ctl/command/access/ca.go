// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/usertext"
)

func caCommand() *cli.Command {
	return &cli.Command{
		Name:  "ca",
		Usage: "Manage the cluster's certificate authority (CA)",
		Description: `Example:
  cleatctl ca status`,
		Subcommands: []*cli.Command{caStatusCommand(), caRotateCommand(), caImportCommand(), caLockCommand(), caUnlockCommand(), caKeyCommand()},
	}
}

func caStatusCommand() *cli.Command {
	return &cli.Command{
		Name:  "status",
		Usage: "Show the CA certificates and the state of a rotation",
		Description: `The first root and the first intermediate issue certificates. For a rotation, the
output shows the current step, the members that it waits for, and which clients have
renewed their certificates.

Example:
  cleatctl ca status`,
		Action: connect.Action(output.AdminFormats, connect.ChooseSocket, caStatus),
	}
}

func caStatus(ctx context.Context, s *connect.Session) error {
	response, err := s.Admin().CAStatus(ctx, &admin.CAStatusRequest{})
	if err != nil {
		return fmt.Errorf("get the state of the CA: %w", err)
	}
	return showCA(s, response)
}

func showCA(s *connect.Session, r *admin.CAStatusResponse) error {
	return s.Out.Print(output.Result{JSON: output.ProtoJSON(r), Simple: func(p *output.Printer) {
		for _, c := range r.GetRoots() {
			printCertificate(p, "root", c)
		}
		for _, c := range r.GetIntermediates() {
			printCertificate(p, "intermediate", c)
		}
		if r.GetRotation() == nil {
			p.Linef("no rotation in progress")
			return
		}
		printRotation(p, r.GetRotation())
	}})
}

func printCertificate(p *output.Printer, kind string, c *admin.CACertificate) {
	key := ""
	if !c.GetHeld() {
		key = ", private key not in the cluster"
	}
	p.Linef("%s: %s, valid until %s, SHA-256 %s%s", kind, c.GetSubject(), c.GetNotAfter().AsTime().Format(time.RFC3339), c.GetDigest(), key)
}

func printRotation(p *output.Printer, r *admin.CARotation) {
	trust, moved := 0, 0
	for _, m := range r.GetMembers() {
		if m.GetTrusts() {
			trust++
		}
		if m.GetMoved() {
			moved++
		}
	}
	p.Linef("rotation: %s, started at %s by %s", kindOfRotation(r), r.GetBegun().AsTime().Format(time.RFC3339), r.GetBegunBy())
	p.Linef("step: %s", stepOfRotation(r))
	p.Linef("members: %d of %d trust both CAs, %d have a new certificate", trust, len(r.GetMembers()), moved)
	if !r.GetCrossed() {
		p.Linef("clients that trust only the old root will reject the new certificates: before the step \"issuing\", give them the ca.crt that cleatctl cert issue writes, which contains both roots")
	}
	for _, h := range r.GetHanging() {
		switch left := int(h.GetCount() - h.GetRenewed()); {
		case left == 0:
			p.Linef("renewed: %s", h.GetName())
		case h.GetReissued() > 0:
			p.Linef("reissued: %s, %d new for %s", h.GetName(), h.GetReissued(), english.Plural(left, "old certificate", ""))
		default:
			p.Linef("depends on the old CA: %s, %s, valid until %s", h.GetName(), english.Plural(left, "certificate", ""), h.GetNotAfter().AsTime().Format(time.RFC3339))
		}
	}
	for _, w := range r.GetWaitsFor() {
		p.Linef("waiting: %s", w)
	}
}

func kindOfRotation(r *admin.CARotation) string {
	kind := "to an imported intermediate"
	switch r.GetKind() {
	case "root":
		kind = "of the root and intermediate"
	case "intermediate":
		kind = "of the intermediate"
	}
	if r.GetBack() {
		return kind + ", aborted and returning to the old CA"
	}
	return kind
}

func stepOfRotation(r *admin.CARotation) string {
	switch r.GetStep() {
	case "prepared":
		return "prepared (1 of 3): the members start to trust the new CA as well"
	case "trusted":
		return "trusted (2 of 3): all members trust both CAs, the old one still issues certificates"
	case "issuing":
		return "issuing (3 of 3): the new CA issues certificates; the old one is removed once no certificate depends on it"
	}
	return r.GetStep()
}

// rotateActions are the flags of ca rotate that exclude each other.
var rotateActions = []string{"root", "intermediate", "continue", "finish", "abort"}

func untilFlag() cli.Flag {
	return &cli.StringFlag{Name: "until", Usage: "Pause the rotation at `STEP` prepared, trusted or issuing"}
}

func noWaitFlag() cli.Flag {
	return &cli.BoolFlag{Name: "no-wait", Usage: "Exit immediately; the rotation continues in the background"}
}

func caRotateCommand() *cli.Command {
	return &cli.Command{
		Name:  "rotate",
		Usage: "Replace the root or intermediate certificate",
		Description: `The rotation continues in the background, also after a change of leader or a restart;
this command shows its progress. Clients that trust only the old root or only the new
one can connect at any time.

The rotation finishes when all members have new certificates and no other certificate
depends on the old CA. "--finish --force" ends it earlier and makes the dependent
certificates invalid. Existing join tokens stay valid until the end. --abort returns
to the old CA.

Examples:
  cleatctl ca rotate --root
  cleatctl ca rotate --root --until trusted
  cleatctl ca rotate --continue`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "root", Usage: "Create a new root and a new intermediate"},
			&cli.BoolFlag{Name: "intermediate", Usage: "Create a new intermediate below the existing root"},
			&cli.BoolFlag{Name: "continue", Usage: "Resume a paused rotation"},
			&cli.BoolFlag{Name: "finish", Usage: "Remove the old CA now"},
			&cli.BoolFlag{Name: "abort", Usage: "Abort the rotation and return to the old CA"},
			&cli.BoolFlag{Name: "force", Usage: "With --finish: remove the old CA even if certificates depend on it"},
			untilFlag(), noWaitFlag(),
		},
		Action: caRotate,
	}
}

func caRotate(c *cli.Context) error {
	acts := slices.DeleteFunc(slices.Clone(rotateActions), func(act string) bool { return !c.Bool(act) })
	switch {
	case c.NArg() > 0 || len(acts) != 1:
		return cmdline.Errorf("ca rotate needs one of --%s", strings.Join(rotateActions, ", --"))
	case c.Bool("force") && !c.Bool("finish"):
		return cmdline.Errorf("--force requires --finish")
	case c.String("until") != "" && (c.Bool("finish") || c.Bool("abort")):
		return cmdline.Errorf("--until requires --root, --intermediate or --continue")
	}
	if err := checkUntil(c); err != nil {
		return err
	}
	return startRotation(c, func(ctx context.Context, calls admin.AdminClient) (*admin.CAStatusResponse, error) {
		return calls.RotateCA(ctx, &admin.RotateCARequest{Act: acts[0], Until: c.String("until"), Force: c.Bool("force")})
	})
}

func checkUntil(c *cli.Context) error {
	if steps := []string{"", "prepared", "trusted", "issuing"}; !slices.Contains(steps, c.String("until")) {
		return cmdline.Errorf("invalid --until %s: use prepared, trusted or issuing", c.String("until"))
	}
	return nil
}

func startRotation(c *cli.Context, call func(context.Context, admin.AdminClient) (*admin.CAStatusResponse, error)) error {
	return connect.WithSocket(c, output.AdminFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := call(ctx, s.Admin())
		if err != nil {
			return explainLostResponse(err, "check cleatctl ca status; if there is no rotation, run the command again")
		}
		if !c.Bool("no-wait") {
			response, err = watchRotation(s, response)
			if err != nil {
				return err
			}
		}
		return showCA(s, response)
	})
}

// explainLostAnswer adds what to do next if the called member or the leader went down
// before it responded. The change may have been made.
func explainLostResponse(err error, next string) error {
	if code := status.Code(err); code != codes.Unavailable && code != codes.Unknown {
		return err
	}
	return cmdline.Explained(fmt.Errorf("%w: a member went down, so the change may or may not have been made: %s", err, next))
}

// watchRotation prints each step until the rotation ends or waits for the user. Its only
// time limit is --command-timeout, if that is set.
func watchRotation(s *connect.Session, now *admin.CAStatusResponse) (*admin.CAStatusResponse, error) {
	ctx, cancel := connect.WithOptionalTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	seen, since, printed := "", time.Now(), ""
	for {
		r := now.GetRotation()
		if r == nil {
			return now, nil
		}
		line := r.GetStep() + waitReasons(r)
		if line != seen {
			seen, since = line, time.Now()
		}
		if line != printed && (waitsForUser(r) || time.Since(since) > terminal.ProgressAfter) { // short waits are not worth a message
			terminal.Note(s.CLI, "%s", line)
			printed = line
		}
		if waitsForUser(r) {
			return now, nil
		}
		if backoff.Sleep(ctx, connect.PollInterval) != nil {
			return nil, fmt.Errorf("the rotation continues in the background (%s): cleatctl ca status shows its progress", r.GetStep())
		}
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		next, err := s.Admin().CAStatus(attempt, &admin.CAStatusRequest{})
		cancel()
		if err == nil { // otherwise a member restarts, or the leader changes
			now = next
		}
	}
}

// waitsForUser reports whether the rotation waits although all members are done.
func waitsForUser(r *admin.CARotation) bool {
	for _, m := range r.GetMembers() {
		if !m.GetTrusts() || r.GetStep() == "issuing" && !m.GetMoved() {
			return false
		}
	}
	return len(r.GetArriving()) == 0 && len(r.GetWaitsFor()) > 0
}

func waitReasons(r *admin.CARotation) string {
	if len(r.GetWaitsFor()) == 0 {
		return ""
	}
	return ": " + strings.Join(r.GetWaitsFor(), "; ")
}

func caImportCommand() *cli.Command {
	return &cli.Command{
		Name:  "import",
		Usage: "Use an intermediate of your own CA to issue certificates",
		Description: `The certificate file contains the intermediate first, then its chain up to and including
the root. The new intermediate is introduced as with "cleatctl ca rotate".

Without --key, the certificate must be for the request that --csr printed; its private
key never leaves the cluster.

Examples:
  cleatctl ca import --csr > cleat.csr
  cleatctl ca import --cert chain.pem
  cleatctl ca import --cert chain.pem --key intermediate.key`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "csr", Usage: "Print a signing request for your CA"},
			// These hide the global flags --cert and --key, the client's certificate.
			&cli.StringFlag{Name: "cert", Usage: "Read the intermediate and its chain in PEM from `FILE`"},
			&cli.StringFlag{Name: "key", Usage: "Read the intermediate's private key in PEM from `FILE`"},
			untilFlag(), noWaitFlag(),
		},
		Action: caImport,
	}
}

func caImport(c *cli.Context) error {
	cert, key := c.String("cert"), c.String("key")
	switch {
	case c.NArg() > 0 || c.Bool("csr") == (cert != ""):
		return cmdline.Errorf("ca import needs either --csr or --cert FILE")
	case c.Bool("csr") && (key != "" || c.String("until") != ""):
		return cmdline.Errorf("ca import --csr takes neither --key nor --until")
	}
	if err := checkUntil(c); err != nil {
		return err
	}
	if c.Bool("csr") {
		return connect.WithSocket(c, output.AdminFormats, printRequest)
	}
	request := &admin.ImportCARequest{Until: c.String("until")}
	var err error
	request.CertificatesPem, err = usertext.ReadFileUpTo(cert, usertext.MaxSmallFile)
	if err != nil {
		return fmt.Errorf("read the certificate: %w", err)
	}
	if key != "" {
		request.KeyPem, err = usertext.ReadFileUpTo(key, usertext.MaxSmallFile)
		if err != nil {
			return fmt.Errorf("read the key: %w", err)
		}
	}
	return startRotation(c, func(ctx context.Context, calls admin.AdminClient) (*admin.CAStatusResponse, error) {
		return calls.ImportCA(ctx, request)
	})
}

func printRequest(ctx context.Context, s *connect.Session) error {
	response, err := s.Admin().RequestCA(ctx, &admin.RequestCARequest{})
	if err != nil {
		return fmt.Errorf("create the signing request: %w", err)
	}
	return s.Out.Print(output.Result{JSON: output.ProtoJSON(response), Simple: func(p *output.Printer) { _, _ = p.Out.Write(response.GetCsrPem()) }})
}
