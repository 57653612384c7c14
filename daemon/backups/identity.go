// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/state"
)

// proofBucket has an item for each set of recipients for which an operator has shown an identity.
const proofBucket = "backup"

func proofKey(recipients []string) []byte { return Proof(chain.Keys(recipients).Fingerprint()).Key }

// Proof returns the item which says that an identity fits the recipients with a fingerprint.
func Proof(fingerprint uint32) state.LedgerItem {
	return state.LedgerItem{Bucket: proofBucket, Key: fmt.Appendf(nil, "identity/%x", fingerprint), Value: []byte{1}}
}

// IsProof reports whether an item is from Proof. Those stay true in a restored cluster.
func IsProof(i state.LedgerItem) bool {
	return i.Bucket == proofBucket && bytes.HasPrefix(i.Key, []byte("identity/"))
}

// Fits reports whether one of the identities decrypts what is encrypted to the recipients.
func Fits(ids []age.Identity, recipients []string) bool {
	var probe bytes.Buffer
	to, err := agefile.ParseRecipients(recipients)
	if err == nil {
		_, err = age.Encrypt(&probe, to...)
	}
	if err == nil {
		_, err = age.Decrypt(&probe, ids...) // it reads only the header
	}
	return err == nil
}

func (s *Service) isUnproven(recipients []string) bool {
	proof, _ := s.Machine.LedgerGet(time.Now(), proofBucket, proofKey(recipients)) // an error proves nothing
	return len(recipients) > 0 && proof == nil
}

// prove reports whether an identity fits the present recipients, and records that it does.
// It decrypts a probe, because the newest backup may be for earlier recipients.
func (s *Service) prove(ctx context.Context, ids []age.Identity) (proven bool, warning string) {
	c := s.settings.Config()
	inEffect, err := s.recipients(c, snapshotPlace(c))
	recipients := inEffect.Keys()
	if err != nil || len(recipients) == 0 || len(ids) == 0 {
		return false, ""
	}
	if !Fits(ids, recipients) {
		return false, "the identity fits none of the present backup-recipients, and cannot decrypt new backups: " +
			"run the command again with one that does"
	}
	if s.isUnproven(recipients) {
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		proof := state.Op{Bucket: proofBucket, Key: proofKey(recipients), Value: []byte{1}}
		if _, err := cluster.Committed(s.Node.Propose(ctx, state.LedgerCommand(time.Now(), []state.Op{proof}))); err != nil {
			return true, fmt.Sprintf("the identity fits, but the cluster did not record that (%v): "+
				"run the command again when it accepts writes", err)
		}
	}
	return true, ""
}
