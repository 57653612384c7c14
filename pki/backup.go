// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/x509"
	"math/big"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
	"github.com/cleatd/cleat/pki/internal/stepdb"
	"github.com/cleatd/cleat/pki/internal/token"
)

// A backup contains the ledger. A cluster that is restored with the cluster key
// keeps its CA: certificates of clients and services stay valid, and revoked ones
// stay revoked. Its members are new, in a cluster with another id, and issue
// themselves certificates when they start. A cluster that is restored without the
// key creates another CA, which accepts none of the old certificates. Those of
// outside CAs stay valid in both cases, and so do their revocations.

// Backup reads from a backup's ledger what a restored cluster needs to know of the
// CA. It is not safe for concurrent use.
type Backup struct {
	ca      []byte
	holders map[string]string // by serial number, as Holders returns them
	issued  map[string]bool
	revoked map[string]time.Time // when the record expires; zero: never
	outside map[string]bool      // the revoked certificates of outside CAs
	issuers map[string]bool      // the key IDs of present and former intermediates
	crls    map[string]*big.Int  // the number of each issuer's list
	keys    map[string][]byte    // the items of clusterkey.Bucket

	relatives *revocation.Relatives
	facts     map[[2]string]bool // the bucket and the key of each grant, spent grant and closed family
}

// NewBackup returns a Backup to which items are given by Scan.
func NewBackup() *Backup {
	return &Backup{
		holders: map[string]string{}, issued: map[string]bool{}, revoked: map[string]time.Time{}, outside: map[string]bool{},
		issuers: map[string]bool{}, crls: map[string]*big.Int{}, keys: map[string][]byte{},
		relatives: revocation.NewRelatives(), facts: map[[2]string]bool{},
	}
}

// Restorable reports whether the items of a bucket stay true in a restored cluster
// that keeps the CA. Tokens do not, since they may have been used after the backup;
// nor does what concerns the old members.
func Restorable(bucket string) bool {
	switch bucket {
	case token.Bucket, clusterkey.Bucket:
		return false
	}
	return strings.HasPrefix(bucket, ledger.Prefix)
}

// RestorableWithoutCA is Restorable for a cluster that creates another CA.
func RestorableWithoutCA(bucket string) bool { return bucket == revocation.OutsideBucket }

// Scan reads one item. It does not keep the slices.
func (b *Backup) Scan(bucket string, key, value []byte, now time.Time) {
	b.relatives.Scan(bucket, key, value)
	switch bucket {
	case token.GrantsBucket, token.SpentBucket, revocation.ClosedBucket:
		b.facts[[2]string{bucket, string(key)}] = true
	case ledger.CABucket:
		if string(key) == ledger.CAKey {
			b.scanCA(value)
		}
	case clusterkey.Bucket:
		b.keys[string(key)] = slices.Clone(value)
	case revocation.CRLBucket:
		b.issuers[string(key)], b.crls[string(key)] = true, revocation.CRLNumber(value)
	case revocation.OutsideBucket:
		b.outside[string(key)] = true
	case stepdb.RevokedBucket:
		b.revoked[string(key)] = stepdb.Expiry(bucket, value)
	case stepdb.CertificatesBucket:
		b.issued[string(key)] = true
		leaf, err := x509.ParseCertificate(value)
		if err != nil || len(leaf.URIs) != 0 || !now.Before(leaf.NotAfter) {
			return // not a client's or service's, or expired
		}
		b.holders[string(key)] = holderOf(leaf)
	}
}

func (b *Backup) scanCA(raw []byte) {
	b.ca = slices.Clone(raw)
	record, _ := decodeCA(b.ca) // CheckClusterKey reports the error
	intermediates := [][]byte{record.Intermediate}
	if record.Rotation != nil {
		intermediates = append(intermediates, record.Rotation.Other.Intermediate)
	}
	for _, der := range intermediates {
		if c, err := x509.ParseCertificate(der); err == nil {
			b.issuers[revocation.KeyID(c)] = true
		}
	}
}

func holderOf(leaf *x509.Certificate) string {
	name := leaf.Subject.CommonName
	if slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageClientAuth) {
		return name
	}
	if hosts := profile.Hosts(leaf.DNSNames, leaf.IPAddresses); name == "" && len(hosts) > 0 {
		name = hosts[0]
	}
	return name + " (server)"
}

// Holders returns the names of all who hold a valid certificate, sorted and without
// duplicates: "alice", or "db.example.org (server)".
func (b *Backup) Holders() []string {
	var names []string
	for serial, name := range b.holders {
		if _, revoked := b.revoked[serial]; !revoked {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// CheckClusterKey checks that the contents of a cluster.key open the CA. The error
// is ErrNoCA, ErrClusterKey, ErrSealed or ErrFormat.
func (b *Backup) CheckClusterKey(keys []byte) error {
	if b.ca == nil {
		return ErrNoCA
	}
	record, err := decodeCA(b.ca)
	if err != nil {
		return err
	}
	ring, err := clusterkey.Decode(keys, nil)
	if err != nil {
		return err
	}
	_, err = record.openWith(ledger.Discard{}, ring)
	return err
}

// InstallClusterKey writes the contents of a cluster.key to the Dir of a member that
// has none. It creates the directory.
func InstallClusterKey(dir string, keys []byte) error {
	ring, err := clusterkey.Decode(keys, nil)
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(dir); err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, clusterkey.File), ring.Encode(nil))
}
