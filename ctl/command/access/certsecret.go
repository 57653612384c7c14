// SPDX-License-Identifier: Apache-2.0

package access

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/kube"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
)

func certSecretCommand() *cli.Command {
	return &cli.Command{
		Name:      "secret",
		Usage:     "Keep client certificates in Kubernetes Secrets",
		ArgsUsage: "USER=[NAMESPACE/]SECRET...",
		Description: `Run it in a pod, beside a member whose Unix socket it uses. It writes the certificate
of each USER, its private key and the CA's certificates into the SECRET, as tls.crt,
tls.key and ca.crt. It replaces them when the certificate is older than --every or
revoked, or when the CA is rotated; --daemon checks that every 15 seconds. The Secret
must exist and not be immutable, and the pod's service account must be allowed to get
and patch it.

Several members may do this for the same Secret: the first one to see that the
certificate is due replaces it.

Examples:
  cleatctl cert secret app=cleat-app
  cleatctl cert secret --daemon app=shop/cleat-app`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "daemon", Usage: "Keep running and replace certificates when they are due"},
			&cli.DurationFlag{Name: "ttl", Value: 7 * 24 * time.Hour, Usage: "Let each certificate expire after `DURATION`"},
			&cli.DurationFlag{Name: "every", Value: 24 * time.Hour, Usage: "Replace certificates that are older than `DURATION`"},
			kube.ServiceAccountFlag(),
		},
		Action: certSecret,
	}
}

// secretCheckInterval is how often the certificates are checked, and so how long a revoked
// one stays. After an error the next check comes sooner.
const (
	secretCheckInterval = 15 * time.Second
	secretRetryInterval = 5 * time.Second
)

func certSecret(c *cli.Context) error {
	if c.Duration("every") <= 0 || c.Duration("ttl") <= c.Duration("every") {
		return cmdline.Errorf("--ttl %s must be longer than --every %s, and both positive", c.Duration("ttl"), c.Duration("every"))
	}
	api, err := kube.NewClient(c.String("service-account"))
	if err != nil {
		return err
	}
	targets, err := parseTargets(api, c.Args().Slice())
	if err != nil {
		return err
	}
	refresh := func(ctx context.Context, s *connect.Session) error {
		var failed []error
		for _, t := range targets {
			failed = append(failed, refreshSecret(ctx, api, s, t))
		}
		return errors.Join(failed...)
	}
	if !c.Bool("daemon") {
		return connect.WithSocket(c, output.AnyFormat, refresh)
	}
	ctx, end := connect.Interruptible(c)
	defer end()
	for reported := ""; ctx.Err() == nil; {
		next, text := secretCheckInterval, ""
		if err := connect.WithSocket(c, output.AnyFormat, refresh); err != nil {
			next, text = secretRetryInterval, cmdline.WithoutPackageNames(err.Error())
		}
		if text != "" && text != reported {
			terminal.Note(c, "%s; retrying every %v", text, secretRetryInterval)
		}
		reported = text
		_ = backoff.Sleep(ctx, next)
	}
	return nil
}

// secretTarget is a Secret with the certificate of a user.
type secretTarget struct {
	user, namespace, name string

	// unwritten are the files of a certificate that the Secret has not accepted. The next
	// attempt uses them again, so that a refusal does not fill the ledger with certificates.
	unwritten        map[string][]byte
	issued, notAfter time.Time // of the last certificate that this process has requested

	// refused means that the last write failed, so the Secret is still due.
	refused bool
}

func (t *secretTarget) String() string { return t.namespace + "/" + t.name }

func (t *secretTarget) path() string {
	return "/api/v1/namespaces/" + url.PathEscape(t.namespace) + "/secrets/" + url.PathEscape(t.name)
}

// parseTargets parses USER=[NAMESPACE/]SECRET. The default namespace is the pod's.
func parseTargets(a *kube.Client, arguments []string) ([]*secretTarget, error) {
	if len(arguments) == 0 {
		return nil, cmdline.Errorf("cert secret needs USER=SECRET, a user name and the Secret for its certificate")
	}
	var targets []*secretTarget
	for _, text := range arguments {
		equals := strings.LastIndex(text, "=") // the name of a user may have one, too
		user, secret := text[:max(equals, 0)], text[equals+1:]
		namespace, name, hasNamespace := strings.Cut(secret, "/")
		if !hasNamespace {
			var err error
			namespace, err = a.Namespace()
			if err != nil {
				return nil, err
			}
			name = secret
		}
		if user == "" || namespace == "" || name == "" || strings.Contains(name, "/") {
			return nil, cmdline.Errorf("%q is not USER=SECRET or USER=NAMESPACE/SECRET", text)
		}
		t := &secretTarget{user: user, namespace: namespace, name: name}
		if slices.ContainsFunc(targets, func(other *secretTarget) bool { return other.String() == t.String() && other.user != user }) {
			return nil, cmdline.Errorf("secret %s is named for two users: give each a Secret of its own", t)
		}
		targets = append(targets, t)
	}
	return targets, nil
}

// kubernetesSecret has the fields of a Secret that matter here.
type kubernetesSecret struct {
	Metadata struct {
		ResourceVersion string `json:"resourceVersion"`
	} `json:"metadata"`
	Immutable bool              `json:"immutable,omitempty"`
	Data      map[string][]byte `json:"data"`
}

// refreshSecret replaces the certificate in the Secret if it is due.
func refreshSecret(ctx context.Context, a *kube.Client, s *connect.Session, t *secretTarget) error {
	var secret kubernetesSecret
	if err := callSecret(ctx, a, http.MethodGet, t, nil, &secret); err != nil {
		return err
	}
	if due, err := t.due(ctx, s, secret.Data); err != nil || !due && !t.refused {
		return err
	}
	if secret.Immutable {
		return fmt.Errorf("secret %s needs a new certificate, but is immutable: delete it, and create it without that field", t)
	}
	due, err := t.due(ctx, s, t.unwritten)
	if err == nil && due {
		// Members take a scheduled certificate for delivered, so one that the Secret will
		// refuse must not be marked. Otherwise status would not report the old one's expiry.
		secret.Data = map[string][]byte{"tls.crt": []byte("dry run"), "tls.key": []byte("dry run")}
		writable := a.Call(ctx, http.MethodPatch, t.path()+"?dryRun=All", secret, nil) == nil
		err = t.issue(ctx, s, writable)
	}
	if err != nil {
		return err
	}
	// The version makes the API server refuse the change if another member was faster.
	secret.Data = t.unwritten
	err = callSecret(ctx, a, http.MethodPatch, t, secret, nil)
	if kube.HasCode(err, http.StatusConflict) {
		return nil
	}
	t.refused = err != nil
	if err != nil {
		return err
	}
	t.unwritten = nil
	return s.Out.Printf("Secret %s: user %s, valid until %s", t, t.user, t.notAfter.Format(time.RFC3339))
}

func (t *secretTarget) issue(ctx context.Context, s *connect.Session, scheduled bool) error {
	// Without a status the certificate is issued: a Secret that expires is the greater harm.
	if own, err := s.Admin().Status(ctx, &admin.StatusRequest{Members: true}); err == nil && clockIsOutvoted(own) {
		return errors.New("this member's clock differs from most others', so it leaves the Secret to them: correct the clock")
	}
	issued, key, err := issueCertificate(ctx, s, t.user, scheduled)
	if err != nil {
		return err
	}
	t.unwritten = map[string][]byte{"tls.crt": issued.GetChainPem(), "tls.key": key, "ca.crt": issued.GetBundlePem()}
	t.issued, t.notAfter = time.Now(), issued.GetNotAfter().AsTime()
	return nil
}

// clockIsOutvoted reports whether most members' clocks differ from that of the status by more
// than certificates tolerate. To its member every good certificate may look due.
func clockIsOutvoted(s *admin.StatusResponse) bool {
	others := 0
	for _, m := range s.GetMembers() {
		if m.GetAhead().AsDuration().Abs() > 5*time.Minute {
			others++
		}
	}
	return others > len(s.GetMembers())/2
}

// due reports whether the files of a Secret must be replaced: they are old or do not fit
// together, the CA has changed, or the cluster has revoked or does not know the certificate.
func (t *secretTarget) due(ctx context.Context, s *connect.Session, files map[string][]byte) (bool, error) {
	oldest := time.Now().Add(-s.CLI.Duration("every"))
	if t.issued.After(oldest) { // certificates are backdated, so with a short interval a new one looks old
		oldest = time.Time{}
	}
	pair, err := tls.X509KeyPair(files["tls.crt"], files["tls.key"])
	if err != nil || certificateDue(files["tls.crt"], t.user, oldest) {
		return true, nil
	}
	member := s.Admin()
	ca, err := member.CAStatus(ctx, &admin.CAStatusRequest{})
	if err != nil {
		return false, fmt.Errorf("get the status of the CA: %w", err)
	}
	if !followsCA(files["tls.crt"], files["ca.crt"], ca) {
		return true, nil
	}
	revoked, err := member.ListCertificates(ctx, &admin.ListCertificatesRequest{Certificate: pair.Leaf.SerialNumber.String(), Revoked: true})
	if err != nil && status.Code(err) != codes.NotFound {
		return false, fmt.Errorf("look up the certificate of %s: %w", t.user, err)
	}
	return err != nil || len(revoked.GetCertificates()) > 0, nil
}

// certificateDue reports whether a Secret needs another certificate: it has none of the
// user, one that is not valid now, or one from before the given time.
func certificateDue(text []byte, user string, oldest time.Time) bool {
	block, _ := pem.Decode(text)
	if block == nil {
		return true
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	now := time.Now()
	return err != nil || leaf.Subject.CommonName != user || leaf.NotBefore.Before(oldest) || now.Before(leaf.NotBefore) || now.After(leaf.NotAfter)
}

// followsCA reports whether a chain has the intermediate that issues now, and a bundle
// exactly the CA's roots.
func followsCA(chain, bundle []byte, ca *admin.CAStatusResponse) bool {
	roots := output.Map(ca.GetRoots(), (*admin.CACertificate).GetDigest)
	slices.Sort(roots)
	issuers := ca.GetIntermediates()
	return len(issuers) > 0 && slices.Contains(pemDigests(chain), issuers[0].GetDigest()) && slices.Equal(pemDigests(bundle), roots)
}

// pemDigests returns the SHA-256 of each block in hex, sorted.
func pemDigests(text []byte) (digests []string) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		digests = append(digests, fmt.Sprintf("%x", sha256.Sum256(block.Bytes)))
	}
	slices.Sort(digests)
	return digests
}

func callSecret(ctx context.Context, a *kube.Client, method string, t *secretTarget, body, response any) error {
	if err := a.Call(ctx, method, t.path(), body, response); err != nil {
		return fmt.Errorf("secret %s: %w", t, err)
	}
	return nil
}
