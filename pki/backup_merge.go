// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"math/big"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/revocation"
	"github.com/cleatd/cleat/pki/internal/stepdb"
	"github.com/cleatd/cleat/pki/internal/token"
)

// A revocation is final, so a restore adds those of other copies of the ledger to its own. That
// needs no order among the copies, and no clock. A revocation consists of:
//
//   - its record, which handshakes check and CRLs list;
//   - the certificate, which names the holder and the issuer, and may be newer than the backup;
//   - the number of the issuer's CRL, because a verifier keeps the list with the highest one.
//
// The other certificates are added, too: they work, and are revoked by the names in their records,
// or with their families. One copy may have revoked a certificate that another has renewed, so
// the renewals are revoked once all copies are merged.
//
// One-time tokens and ACME orders outlive a restore, so what is known of them is added as well: a
// spent one stays spent, and the revocation of a name finds the others. Join and login tokens need
// nothing, since none is restored. Nor do removed members: a member's certificate names its
// cluster, and the restored one has a new ID.

// SameCA reports whether two ledgers continue one CA, which means that they have had an issuer in
// common. That outlasts a rotation, because the last CRL of a dropped issuer stays in the ledger.
func (b *Backup) SameCA(other *Backup) bool {
	for id := range b.issuers {
		if other.issuers[id] {
			return true
		}
	}
	return false
}

// RotatedSince reports whether b has another issuer than an older ledger of the same CA.
func (b *Backup) RotatedSince(older *Backup) bool {
	now, err := decodeCA(b.ca)
	then, olderErr := decodeCA(older.ca)
	dropped := now.Rotation == nil && then.Rotation != nil
	return err == nil && olderErr == nil && b.SameCA(older) && now.Version > then.Version && (dropped || !bytes.Equal(now.Intermediate, then.Intermediate))
}

// Lacks reports whether an item of another ledger belongs to a revocation or a certificate
// that b does not have.
// All items of that ledger must have been given to other.Scan. If the CAs differ, only the
// revocations of outside certificates count.
func (b *Backup) Lacks(other *Backup, bucket string, key, value []byte) bool {
	if bucket == revocation.OutsideBucket {
		return !b.outside[string(key)]
	}
	own, has := b.revoked[string(key)]
	switch bucket {
	case stepdb.RevokedBucket: // a record without an expiry covers all certificates with the number
		return b.SameCA(other) && (!has || !own.IsZero() && other.revoked[string(key)].IsZero())
	case stepdb.CertificatesBucket, stepdb.DataBucket, revocation.FamiliesBucket:
		return !b.issued[string(key)] && b.SameCA(other)
	case token.GrantsBucket, token.SpentBucket, revocation.ClosedBucket:
		return !b.facts[[2]string{bucket, string(key)}] && b.SameCA(other)
	case revocation.CRLBucket:
		number := b.crls[string(key)]
		if number == nil {
			number = new(big.Int)
		}
		return b.SameCA(other) && revocation.CRLNumber(value).Cmp(number) > 0
	}
	return false
}

// RevokeRenewals returns the items that revoke the renewals of revoked certificates, as far as
// the ledger lacks them.
func (b *Backup) RevokeRenewals() []Op { return b.relatives.Revoke() }

// IsRevocation reports whether each item of a bucket stands for one revoked certificate.
func IsRevocation(bucket string) bool {
	return bucket == stepdb.RevokedBucket || bucket == revocation.OutsideBucket
}

// ReadSaved returns, as items of a ledger, the copies of the CA's record and of its revocations
// in a member's Dir. They survive a corrupt store. It skips what it cannot read.
func ReadSaved(dir string, now time.Time) []Op {
	ca, err := os.ReadFile(filepath.Join(dir, caFile))
	if err != nil {
		return nil
	}
	return append(revocation.ReadSaved(dir, now), Op{Bucket: ledger.CABucket, Key: []byte(ledger.CAKey), Value: ca})
}

// ExportRecord returns the item that tells a restored cluster that its cluster key was exported,
// if the backup says so or the administrator has given the key.
func (b *Backup) ExportRecord(given bool, now time.Time) []Op {
	record, err := decodeCA(b.ca)
	if err != nil {
		return nil
	}
	return clusterkey.Restored(b.keys, clusterkey.SealedWith(record.IntermediateKey), given, now)
}
