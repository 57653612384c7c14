// SPDX-License-Identifier: Apache-2.0

// Package pki is the cluster's certificate authority, and this member's certificate.
// Nobody creates certificates by hand: the first member creates a root and an
// intermediate, every member issues and renews its own certificate, and users get
// theirs for a token.
//
// Where the state is stored:
//
//	the ledger (replicated)       the CA's certificates, its private keys (sealed
//	                              with the cluster key), issued certificates,
//	                              revocations, revocation lists, tokens, the audit
//	                              log, and which cluster key replaces which
//	Dir/cluster.key  (0600)       the cluster key, which is never replicated; absent
//	                              if systemd provides it as a credential
//	Dir/ca.locked    (0600)       exists while an administrator has locked the CA
//	Dir/ca.json      (0600)       a copy of the CA's record, so that a member can
//	                              accept connections before there is a quorum
//	Dir/revoked.json (0600)       a copy of the revocations, since a member's state
//	                              may be older after a crash
//	Dir/member.pem   (0600)       this member's key and certificate; a member that
//	                              has the cluster key can always issue itself another
//
// The invariant: a private key of the CA leaves this process only sealed, and the
// cluster key is durable in Dir before anything sealed with it is in the ledger. So
// a crash during the first start leaves either no CA or one that this member can
// open.
//
// A machine joins with a token ([Authority.CreateToken], [Join]), which names the
// root to trust and proves the invitation. It creates its own key and receives the
// rest from [Authority.Admit] over TLS that the root authenticates.
// [JoinAttempt.Accept] makes all of it the new member's Dir by one rename.
//
// A user logs in with a token for one name ([Authority.Login]), and later renews the
// certificate with the certificate itself ([Authority.RenewClient]).
//
// The CA changes without restarts: it is one record in the ledger, which all members
// follow (ca_update.go), and a rotation is a part of that record (rotation.go).
//
// smallstep's library signs certificates with one of three profiles: peer, client
// and server. A listener accepts a certificate by its extended key usage and the
// member's URI (verify.go), so that no profile can be used for another.
//
// A revoked certificate is refused as soon as a member's own state has the
// revocation, and cannot be exchanged for a new one (issuance_commit.go). Package audit
// records what the CA does and refuses.
//
// The Authority itself owns the CA's record, and its renewer (identity.go) owns this
// member's certificate. Internal packages own the rest, and see the CA only through
// currentCA (ca_current.go):
//
//	clusterkey   the cluster key: sealing, storage, lock, rotation
//	token        join, login and one-time tokens
//	revocation   issued certificates, revocations and CRLs
//	profile      what certificates may contain
//	stepdb       smallstep's database
//	ledger       the interface of the replicated storage
//
// Package daemon provides the replicated state as a [Ledger] and passes
// [Authority.ClientListenerTLS] to api, which counts refusals by their reason;
// daemon/adminserver calls the Authority for administrators. Only pki and its
// subpackages import smallstep's library.
package pki
