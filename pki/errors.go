// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"errors"
	"fmt"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
	"github.com/cleatd/cleat/pki/internal/token"
)

// Errors on which callers decide.
var (
	// ErrClusterKey means that this member cannot open the CA's keys: it has no
	// cluster key, or the wrong one.
	ErrClusterKey = clusterkey.ErrClusterKey
	// ErrClusterKeyPending means that the cluster key was replaced, and this member is
	// still fetching the new one. The error is also an ErrClusterKey.
	ErrClusterKeyPending = errors.New("pki: this member has not received the new cluster key yet")
	// ErrLocked means that an administrator has locked the CA at this member.
	ErrLocked = clusterkey.ErrLocked
	// ErrLastClusterKey means that the cluster key is not removed, since no other
	// copy is known.
	ErrLastClusterKey = clusterkey.ErrLastClusterKey
	// ErrClusterKeyRotation means that the cluster key cannot be replaced now.
	ErrClusterKeyRotation = clusterkey.ErrClusterKeyRotation
	// ErrSealed means that a sealed key is corrupt.
	ErrSealed = clusterkey.ErrSealed
	// ErrFormat means that stored data are corrupt, or that a newer version of cleat
	// wrote them.
	ErrFormat = ledger.ErrFormat

	// ErrCertificateRequest means that a certificate request is malformed or not
	// signed with its own key.
	ErrCertificateRequest = profile.ErrCertificateRequest
	// ErrPublicKey means that a public key is too weak, or of a kind that TLS 1.3
	// does not support.
	ErrPublicKey = profile.ErrPublicKey
	// ErrName means that a name is reserved or does not fit into a certificate.
	ErrName = profile.ErrName
	// ErrTTL means that a TTL is too short or too long, or that the CA has expired.
	ErrTTL = profile.ErrTTL
	// ErrProfile means that a profile is unknown, or that the caller may not have
	// it.
	ErrProfile = profile.ErrProfile

	// ErrRotationInProgress means that another rotation of the CA is in progress.
	ErrRotationInProgress = errors.New("pki: a rotation of the CA is in progress")
	// ErrRotation means that a rotation of the CA cannot begin or continue as
	// requested.
	ErrRotation = errors.New("pki: rotation of the CA")
	// ErrRotationStep means that a rotation has no such step.
	ErrRotationStep = errors.New("pki: unknown rotation step")
	// ErrImport means that an external certificate or key cannot be used for the CA.
	ErrImport = errors.New("pki: CA certificate not accepted")

	// ErrCertificateUnknown means that the ledger has no such certificate.
	ErrCertificateUnknown = revocation.ErrCertificateUnknown
	// ErrAlreadyRevoked means that a certificate is already revoked.
	ErrAlreadyRevoked = revocation.ErrAlreadyRevoked
	// ErrCertificateExpired means that a certificate need not be revoked, since it
	// has expired.
	ErrCertificateExpired = revocation.ErrCertificateExpired
	// ErrRevocationReason means that a revocation list cannot express the reason.
	ErrRevocationReason = revocation.ErrRevocationReason
	// ErrNoCRL means that an issuer has no revocation list yet.
	ErrNoCRL = revocation.ErrNoCRL
	// ErrReplaying is the ErrNoCRL of a member whose list may be outdated.
	ErrReplaying = fmt.Errorf("%w: this member has not caught up with its cluster, so its list may lack revocations; use another member", ErrNoCRL)

	// ErrNotMember means that the other end of a connection did not show a member's
	// certificate.
	ErrNotMember = errors.New("pki: not a member's connection")
	// ErrAdmission means that the cluster's response to a joining machine is
	// inconsistent.
	ErrAdmission = errors.New("pki: inconsistent response to the join request")
	// ErrAlreadyJoined means that the directory already contains a member's files.
	ErrAlreadyJoined = errors.New("pki: the directory already has a member's identity")

	// ErrTokenRequest means that nobody could use the requested token.
	ErrTokenRequest = token.ErrTokenRequest
	// ErrTokenFormat means that a text is not a token.
	ErrTokenFormat = token.ErrTokenFormat
	// ErrTokenDigest means that a token names the root of another cluster.
	ErrTokenDigest = token.ErrTokenDigest
	// ErrTokenUnknown means that there is no such token.
	ErrTokenUnknown = token.ErrTokenUnknown
	// ErrTokenAmbiguous means that several tokens have an id with the given prefix.
	ErrTokenAmbiguous = token.ErrTokenAmbiguous
	// ErrTokenKind means that a login token was used to join, or a join token to log
	// in.
	ErrTokenKind = token.ErrTokenKind
	// ErrTokenExpired means that the token has expired.
	ErrTokenExpired = token.ErrTokenExpired
	// ErrTokenUsed means that the token has no uses left.
	ErrTokenUsed = token.ErrTokenUsed
	// ErrTokenRevoked means that an administrator revoked the token.
	ErrTokenRevoked = token.ErrTokenRevoked
	// ErrClusterToken means that a cluster token is unusable, or not the one of the other
	// machine.
	ErrClusterToken = errors.New("pki: cluster token not accepted")
	// ErrClock means that the clocks of two machines differ too much.
	ErrClock = token.ErrClock

	// ErrNoCA means that a backup does not contain a CA.
	ErrNoCA = errors.New("pki: the backup has no certificate authority in it")
)
