// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/internal/agefile"
	"github.com/cleatd/cleat/internal/chain"
	"github.com/cleatd/cleat/state"
)

// proofBucket has an item for each set of recipients for which an operator has shown an identity.
const proofBucket = "backup"

func proofKey(recipients []string) []byte {
	return fmt.Appendf(nil, "identity/%x", chain.Keys(recipients).Fingerprint())
}

func (s *Service) isUnproven(recipients []string) bool {
	proof, _ := s.Machine.LedgerGet(time.Now(), proofBucket, proofKey(recipients)) // an error proves nothing
	return len(recipients) > 0 && proof == nil
}

// prove reports whether an identity fits the present recipients, and records that it does.
// It decrypts a probe, because the newest backup may be for earlier recipients.
func (s *Service) prove(ctx context.Context, ids []age.Identity) (proven bool, warning string) {
	recipients := s.settings.Config().BackupRecipients
	to, err := agefile.ParseRecipients(recipients)
	if err != nil || len(to) == 0 || len(ids) == 0 {
		return false, ""
	}
	var probe bytes.Buffer
	if _, err = age.Encrypt(&probe, to...); err == nil {
		_, err = age.Decrypt(&probe, ids...) // it reads only the header
	}
	if err != nil {
		return false, "the identity fits none of the present backup-recipients, and cannot decrypt new backups: run the command again with one that does"
	}
	if s.isUnproven(recipients) {
		ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		proof := state.Op{Bucket: proofBucket, Key: proofKey(recipients), Value: []byte{1}}
		if _, err := cluster.Committed(s.Node.Propose(ctx, state.LedgerCommand(time.Now(), []state.Op{proof}))); err != nil {
			return true, fmt.Sprintf("the identity fits, but the cluster did not record that (%v): run the command again when it accepts writes", err)
		}
	}
	return true, ""
}
