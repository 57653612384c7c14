// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki"
)

// clusterKey is the key that decrypts the private keys of a snapshot's CA. The snapshot lacks it.
// With it the new cluster keeps that CA, and the certificates of its clients stay valid.
type clusterKey struct {
	origin keyOrigin
	text   []byte // the content of a cluster.key; nil for fromCredential
}

// keyOrigin is where a cluster key was found.
type keyOrigin int

// The origins, in the order of preference.
const (
	fromCredential    keyOrigin = iota // systemd provides it, and will do so at each start
	fromOldMember                      // the cluster.key of the old member, or of one in kept/
	fromAdministrator                  // Options.ClusterKey
)

// findClusterKey returns the key of a CA, or nil. dir and given may be nil. The caller must have
// checked that given opens the CA.
//
// This machine's keys are preferred to the given one, which would be written to the disk in plain
// text. On a machine that gets its key from systemd, that would undo the protection of the key.
func findClusterKey(ca *pki.Backup, dir *datadir.Dir, given []byte) *clusterKey {
	path, _ := credential.Path(credential.ClusterKey)
	provided, _ := os.ReadFile(path) // usually there is none
	if ca.CheckClusterKey(provided) == nil {
		return &clusterKey{origin: fromCredential}
	}
	var saved [][]byte
	if dir != nil {
		saved = dir.ClusterKeys()
	}
	for _, text := range saved {
		// After a rotation, the key in the file is sealed by the credential, so both are needed.
		if ca.CheckClusterKey(slices.Concat(provided, []byte("\n"), text)) == nil {
			return &clusterKey{origin: fromOldMember, text: text}
		}
	}
	if given == nil {
		return nil
	}
	return &clusterKey{origin: fromAdministrator, text: given}
}

// canOpen reports whether a restore could keep a CA. If a key is given, no other one counts,
// because the restore would be refused.
func canOpen(ca *pki.Backup, dir *datadir.Dir, given []byte) bool {
	if given != nil {
		return ca.CheckClusterKey(given) == nil
	}
	return findClusterKey(ca, dir, nil) != nil
}

// install gives the key to the new member.
func (k *clusterKey) install(pkiDir string) error {
	switch k.origin {
	case fromOldMember: // it is copied as it is, so a sealed key stays sealed
		return errors.Join(durable.MkdirAll(pkiDir), durable.WriteFile(filepath.Join(pkiDir, "cluster.key"), k.text))
	case fromAdministrator:
		return pki.InstallClusterKey(pkiDir, k.text)
	}
	return nil
}
