// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/token"
)

// JoinRequest is a machine's request to join.
type JoinRequest struct {
	Token Token
	CSR   []byte // DER; only its key is used
	Name  string
	Hosts []string // names and addresses under which others will reach it
	Time  time.Time
}

// Admission is the response to a JoinRequest: the contents of a member's Dir except
// its private key. It contains the cluster key and must reach the new member only.
type Admission struct {
	ClusterID, MemberID uint64
	Role                Role
	Chain               []byte // PEM: the member's certificate and its intermediate
	ClusterKey          []byte // the contents of Dir/cluster.key
	CA                  []byte // the contents of Dir/ca.json, which include the roots
}

// CheckJoin reports whether Admit would admit the machine now, and changes nothing.
// It lets the caller check the machine's name and address before a use of the token
// is counted.
func (a *Authority) CheckJoin(ctx context.Context, r JoinRequest) (TokenInfo, error) {
	redemption, _, err := parseJoinRequest(r)
	if err != nil {
		return TokenInfo{}, err
	}
	return a.tokens.Check(ctx, redemption)
}

// Admit redeems the token and issues the machine's certificate. The id of the new
// member is that in the returned Admission: the one that the token names, or the one
// that a machine with this key got before, or else the given one, which must be new.
//
// The error is one of token.Table.Redeem's, or ErrCertificateRequest, ErrPublicKey or
// ErrName. After ErrClusterKeyPending the machine may ask again. An admitted machine is
// not yet a member of the raft cluster. A member that was removed is not admitted again.
func (a *Authority) Admit(ctx context.Context, r JoinRequest, member uint64) (Admission, error) {
	redemption, csr, err := parseJoinRequest(r)
	if err != nil {
		return Admission{}, err
	}
	hosts, err := memberHosts(r.Name, r.Hosts)
	if err != nil {
		return Admission{}, err
	}
	if err := a.Locked(); err != nil {
		return Admission{}, err
	}
	redemption.Member = member
	info, member, err := a.tokens.Redeem(ctx, redemption)
	if err != nil {
		return Admission{}, err
	}
	if a.trust.removed(member) {
		return Admission{}, fmt.Errorf("%w: this machine used it to join as member %s, which has been removed since", ErrTokenUsed, hexid.Padded(member))
	}
	// The machine must get a CA that is at least as new as this use of the token. A
	// rotation relies on it: it waits for machines that were admitted before.
	if err := a.refreshCA(ctx); err != nil {
		return Admission{}, err
	}
	i, ring := a.ca(), a.config.keyStore.Ring()
	if err := token.CheckRoot(r.Token, i.roots); err != nil { // this member may have missed the end of a rotation
		return Admission{}, err
	}
	if _, err := i.record.openWith(ledger.Discard{}, ring); err != nil { // a lock or a rotation has just deleted the key
		return Admission{}, cmp.Or(a.Locked(), fmt.Errorf("%w: %w", ErrClusterKeyPending, err))
	}
	chain, err := i.sign(ctx, csr, Peer, profile.MemberSubject(a.config.ClusterID, member, hosts), a.own.options.Load().ttl)
	if err != nil {
		return Admission{}, fmt.Errorf("sign the certificate of member %s: %w", hexid.Padded(member), err)
	}
	a.auditIssued(ctx, chain[0], audit.Event{Kind: audit.Join, Message: "member admitted", Name: r.Name, Token: info.ID[:16], Detail: "as a " + string(info.Role)})
	return Admission{
		ClusterID: a.config.ClusterID, MemberID: member, Role: info.Role,
		Chain: EncodePEM(chain...), ClusterKey: ring.Encode(nil), CA: i.record.raw,
	}, nil
}

// parseJoinRequest checks the request as far as that needs no ledger.
func parseJoinRequest(r JoinRequest) (token.Redemption, *x509.CertificateRequest, error) {
	csr, err := profile.ParseRequest(r.CSR)
	if err != nil {
		return token.Redemption{}, nil, err
	}
	if _, err := memberHosts(r.Name, r.Hosts); err != nil {
		return token.Redemption{}, nil, err
	}
	return token.Redemption{Token: r.Token, Key: csr.RawSubjectPublicKeyInfo, Time: r.Time}, csr, nil
}
