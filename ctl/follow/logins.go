// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/usertext"
)

// etcd takes a certificate's common name for the user only with --client-cert-auth, and a member
// by its setting trusted-ca-users. If the two differ, the move gives clients more or fewer
// rights. No response of etcd names its flags, so the follower tries its own certificate at both.

// Access describes how the follower reaches the source, as a sample of how its clients do. With
// the zero value, certificates are not compared.
type Access struct {
	// Plaintext is an endpoint without TLS, or empty.
	Plaintext string
	// Chain returns the certificates, in DER, that the source gets in a handshake with an
	// endpoint: none if it does not ask for them. It is nil without TLS.
	Chain func(ctx context.Context, endpoint string) ([][]byte, error)
	// WithoutPassword connects with those certificates alone. The caller closes the client.
	WithoutPassword func() (*clientv3.Client, error)
}

// certificateUse is what the source makes of a client's certificate.
type certificateUse int

const (
	unknownUse    certificateUse = iota // authentication is off, so all clients may use all keys
	admissionOnly                       // the password decides
	login                               // the common name is the user
)

const (
	nameNobody = `set trusted-ca-users = ["{}"] on every member`
	nameRoot   = `set trusted-ca-users = ["*", "root"] on every member`
)

// compareLogins warns if the source and this member differ about the follower's certificate.
func (f *Follower) compareLogins(ctx context.Context, found *admin.FollowInventory) error {
	if f.Access.Chain == nil {
		return nil
	}
	chain, err := f.presentedChain(ctx)
	if err != nil {
		return err
	}
	if len(chain) == 0 {
		f.warn("the source admits clients without a certificate, and a member does not: they need a certificate or an agent; see %s", withoutCertificates)
		return nil
	}
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		return err
	}
	use, err := f.certificateUse(ctx, found.GetAuthEnabled())
	if err != nil {
		return err
	}
	here, err := admin.NewTrustClient(f.hereConn()).IdentifyCertificate(ctx, &admin.IdentifyCertificateRequest{Der: slices.Concat(chain...)})
	if err != nil {
		return err
	}
	name := leaf.Subject.CommonName
	if difference := loginDifference(use, name, here); difference != "" {
		f.warn("%s", difference)
	} else if use != admissionOnly && here.User != "" && name != "root" && found != nil && !slices.ContainsFunc(found.TrustedCaUsers, namesRoot) {
		f.Report("If a client logs in as root with a certificate from the source's CA, %s", nameRoot)
	}
	return nil
}

// loginDifference explains how this member's verdict on a certificate with a common name differs
// from the source's. It returns nothing if the client keeps its rights.
func loginDifference(use certificateUse, name string, here *admin.IdentifyCertificateResponse) string {
	switch {
	case here.Refusal != "":
		advice := "add its CA to trusted-ca-file and its name to trusted-ca-users, or give the clients new certificates"
		if use == admissionOnly && name != "" {
			advice = "add its CA to trusted-ca-file, and " + nameNobody + ", so that the password decides"
		} else if name == "root" {
			advice = "add its CA to trusted-ca-file, and " + nameRoot
		}
		return fmt.Sprintf("the source admits a certificate that this member refuses (%s): %s", usertext.Line(here.Refusal), advice)
	case use == unknownUse:
		return ""
	case name == "" && here.User == "":
		return "the certificate has no common name, so it does not show whether the source takes one as a login: " +
			"if etcd runs without --client-cert-auth, " + nameNobody
	case use == admissionOnly && here.User != "":
		return fmt.Sprintf("clients would gain rights: the source requires a password, as etcd does without --client-cert-auth, "+
			"but this member takes the certificate alone as a login of the user %.64q: %s", here.User, nameNobody)
	case use == login && here.User == "":
		return fmt.Sprintf("clients would lose rights: the source takes the certificate as a login of the user %.64q, as etcd does with --client-cert-auth, "+
			`but this member requires a password: add that name, or "*", to trusted-ca-users on every member`, name)
	case use == login && here.User != name:
		return fmt.Sprintf("clients would get other rights: the source takes the certificate for the user %.64q, and this member for %.64q: "+
			"change trusted-ca-users on every member, or give that user the same roles", name, here.User)
	}
	return ""
}

// namesRoot reports whether an entry of trusted-ca-users allows the common name root.
func namesRoot(entry string) bool {
	pattern := entry[strings.LastIndexByte(entry, '=')+1:]
	return pattern == "root" || pattern == "{root}"
}

// presentedChain asks the first member of the source that responds.
func (f *Follower) presentedChain(ctx context.Context) (chain [][]byte, err error) {
	for _, endpoint := range f.Source.Endpoints() {
		limited, cancel := context.WithTimeout(ctx, f.timeout())
		chain, err = f.Access.Chain(limited, endpoint)
		cancel()
		if err == nil {
			break
		}
	}
	return chain, err
}

// certificateUse reads from the source without a token. enabled says whether this cluster's copy
// has authentication enabled, for etcd 3.4, which does not tell.
func (f *Follower) certificateUse(ctx context.Context, enabled bool) (certificateUse, error) {
	if there, err := f.source.AuthStatus(ctx); err == nil {
		enabled = there.Enabled
	}
	client, err := f.Access.WithoutPassword()
	if err != nil {
		return unknownUse, err
	}
	defer client.Close() // it was only read
	conn := f.sourceConn()
	conn.ClientConnInterface = client.ActiveConnection()
	_, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, CountOnly: true})
	switch cause := rpctypes.Error(err); {
	case errors.Is(cause, rpctypes.ErrUserEmpty):
		return admissionOnly, nil
	case errors.Is(cause, rpctypes.ErrPermissionDenied), errors.Is(cause, rpctypes.ErrUserNotFound), err == nil && enabled:
		return login, nil
	}
	return unknownUse, err
}
