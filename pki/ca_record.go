// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

const (
	caFormat = 1
	// caFormatRotating marks a record that contains a rotation or an imported
	// intermediate, which older versions would misread.
	caFormatRotating = 2
)

// caRecord is the CA in the ledger, in JSON. It is one item, so that
// compare-and-swap replaces it as a whole.
type caRecord struct {
	Format           int       `json:"format"`
	Version          uint64    `json:"version,omitzero"` // increases with every change
	generationRecord           // the one that issues
	Rotation         *rotation `json:"rotation,omitempty"`

	raw []byte // as read
}

// generationRecord is a generation in the ledger.
type generationRecord struct {
	Number          int      `json:"number,omitzero"`   // part of the certificates' names; 0: the first
	Root            []byte   `json:"root"`              // DER
	Intermediate    []byte   `json:"intermediate"`      // DER
	Between         [][]byte `json:"between,omitempty"` // DER: the chain between the intermediate and the root
	Cross           []byte   `json:"cross,omitempty"`   // DER: the root, signed by the other generation's root
	RootKey         []byte   `json:"root_key"`          // sealed; null: the cluster does not have it
	IntermediateKey []byte   `json:"intermediate_key"`  // sealed
}

// openCA opens the cluster CA, and creates it if there is none.
func openCA(ctx context.Context, c Config) (*issuer, error) {
	saved, err := os.ReadFile(filepath.Join(c.Dir, caFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	raw := saved
	if !c.Offline || raw == nil {
		raw, err = loadOrCreateCA(ctx, c)
		if err != nil {
			return nil, err
		}
	}
	record, err := decodeCA(raw)
	if err == nil {
		err = record.checkCertificates()
	}
	if err != nil && !errors.Is(err, ErrFormat) && bytes.Equal(raw, saved) {
		return nil, fmt.Errorf("%w: %s is corrupt: %v; remove this member on another one, and run cleatd join here; if it is the only voter, run cleatd salvage, which names the next step",
			ErrFormat, filepath.Join(c.Dir, caFile), err)
	}
	if err != nil {
		return nil, err
	}
	i, err := record.open(c)
	if err != nil || bytes.Equal(raw, saved) {
		return i, err
	}
	return i, durable.WriteFile(filepath.Join(c.Dir, caFile), raw)
}

// open opens the CA with this member's cluster keys. Without the right key it
// returns a locked issuer, which can verify certificates but not sign them.
func (r caRecord) open(c Config) (*issuer, error) {
	ring, why := c.keyStore.Keys()
	i, err := r.openWith(c.Ledger, ring)
	if why == nil && (errors.Is(err, ErrClusterKey) || errors.Is(err, ErrSealed)) {
		why = err
	}
	if why == nil {
		return i, err
	}
	i, err = newIssuer(c.Ledger, r, nil)
	if err == nil {
		i.locked = why
	}
	return i, err
}

// generations returns all generations that are trusted, the one that issues first.
func (r caRecord) generations() ([]generation, error) {
	g, err := r.generation()
	if err != nil || r.Rotation == nil {
		return []generation{g}, err
	}
	other, err := r.Rotation.Other.generation()
	if err != nil {
		return nil, fmt.Errorf("the other generation of the rotation: %w", err)
	}
	return []generation{g, other}, nil
}

// checkCertificates finds corrupt certificates by their signatures. That of an imported
// root is not checked: it may use an algorithm that Go refuses.
func (r caRecord) checkCertificates() error {
	all, err := r.generations()
	if err != nil {
		return err
	}
	for n, g := range all {
		own := n == 0 && r.RootKey != nil || n == 1 && r.Rotation.Other.RootKey != nil
		if err := g.root.CheckSignatureFrom(g.root); own && err != nil {
			return fmt.Errorf("root certificate: %w", err)
		}
	}
	return nil
}

// loadOrCreateCA returns the record in the ledger.
func loadOrCreateCA(ctx context.Context, c Config) ([]byte, error) {
	raw, err := c.Ledger.Get(ctx, ledger.CABucket, []byte(ledger.CAKey))
	if err != nil {
		return nil, fmt.Errorf("read the CA from the ledger: %w", err)
	}
	if raw == nil {
		return createCA(ctx, c)
	}
	return raw, nil
}

// openWith opens the CA with the cluster key that sealed it.
func (r caRecord) openWith(l Ledger, ring clusterkey.Ring) (*issuer, error) {
	key, err := ring.KeyFor(clusterkey.RoleIntermediate+" key", r.IntermediateKey)
	if err != nil {
		return nil, err
	}
	signer, err := key.Unseal(clusterkey.RoleIntermediate, r.IntermediateKey)
	if err != nil {
		return nil, err
	}
	i, err := newIssuer(l, r, signer)
	if err != nil || r.Rotation == nil {
		return i, err
	}
	i.other = &issuer{generation: i.generations[1]}
	i.other.signer, err = key.Unseal(clusterkey.RoleIntermediate, r.Rotation.Other.IntermediateKey)
	if err != nil {
		return nil, err
	}
	if !keyMatches(i.other.intermediate, i.other.signer) {
		return nil, fmt.Errorf("%w: the other intermediate's key does not match its certificate", ErrSealed)
	}
	return i, nil
}

func withKeyAdvice(err error) error {
	if !errors.Is(err, ErrClusterKey) && !errors.Is(err, ErrLocked) {
		return err
	}
	return fmt.Errorf("%w; delete pki/ca.locked if the data directory has it; if that is not enough, put the file cluster.key (mode 0600) of this member, from its backup or from another member of the cluster, "+
		"into the directory pki, and keep any file that it replaces; or, if other members have its data, remove the member and let it join again", err)
}

// createCA creates a CA and returns the record that is in the ledger afterwards;
// another member may have been faster. The cluster key is on disk before anything
// that it sealed is committed. The keys of an attempt that lost are discarded:
// nothing was signed with them.
func createCA(ctx context.Context, c Config) ([]byte, error) {
	key, err := c.keyStore.LoadOrCreate()
	if err != nil {
		return nil, withKeyAdvice(err)
	}
	raw, err := newCARecord(ctx, c.ClusterID, key)
	if err != nil {
		return nil, fmt.Errorf("create the CA: %w", err)
	}
	done, err := c.Ledger.Commit(ctx, []Op{{Bucket: ledger.CABucket, Key: []byte(ledger.CAKey), Value: raw, If: Absent}})
	if err != nil {
		return nil, fmt.Errorf("record the CA: %w", err)
	}
	if done {
		c.Logger.Info("certificate authority created", "cluster", hexid.Padded(c.ClusterID))
		return raw, nil
	}
	raw, err = c.Ledger.Get(ctx, ledger.CABucket, []byte(ledger.CAKey))
	if err == nil && raw == nil {
		err = errors.New("the record has disappeared")
	}
	if err != nil {
		return nil, fmt.Errorf("read the CA that another member created: %w", err)
	}
	return raw, nil
}

func newCARecord(ctx context.Context, cluster uint64, key clusterkey.Key) ([]byte, error) {
	g, err := makeGeneration(ctx, cluster, 1, key)
	if err != nil {
		return nil, err
	}
	return json.Marshal(caRecord{Format: caFormat, generationRecord: g})
}

func decodeCA(raw []byte) (caRecord, error) {
	record := caRecord{raw: raw}
	decoder := json.NewDecoder(bytes.NewReader(raw))
	if err := decoder.Decode(&record); err != nil {
		return record, fmt.Errorf("decode the CA's record: %w", err)
	}
	if record.Format != caFormat && record.Format != caFormatRotating {
		return record, fmt.Errorf("%w: the CA's record has format %d, this version reads up to %d", ErrFormat, record.Format, caFormatRotating)
	}
	if r := record.Rotation; r != nil {
		if _, err := ParseRotationStep(string(r.Step)); err != nil {
			return record, fmt.Errorf("%w: the rotation in the CA's record: %w", ErrFormat, err)
		}
	}
	return record, nil
}

func keyMatches(cert *x509.Certificate, key crypto.Signer) bool {
	public, ok := key.Public().(interface{ Equal(crypto.PublicKey) bool })
	return ok && public.Equal(cert.PublicKey)
}
