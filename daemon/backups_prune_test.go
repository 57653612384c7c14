// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/rand"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/s3server"
)

// The bucket has room for the last piece, but not for the base that the stopping member owes.
func TestContinuous_IsNotPrunedWithoutAQuorumAfterAFailedBase(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	s := s3server.StartMemory(t)
	members := startThreeWith(t, func(o *Options) {
		if o.Config.Name == "one" {
			o.Config.BackupS3Endpoint, o.Config.BackupS3CAFile = s.URL, s.CAFile
			saveOnlyAtStops(t, o, "s3://"+s3server.Bucket)
		}
	})
	last := members[0]
	last.awaitRestorable()
	last.awaitWrite()
	incompressible := make([]byte, 200<<10)
	rand.Read(incompressible)
	last.mustPut("large", string(incompressible))
	must(t, last.member().services.backups.MarkBroken(t.Context()), members[1].shutdown(), members[2].shutdown())

	surplus := last.member().services.backups.ChainStatus().Chain.String() + "/00000000000000000000-abandoned.base.zst"
	s.Put(surplus, nil, 0)
	s.SetQuota(300 << 10)
	must(t, last.shutdown())
	if !slices.Contains(s.Keys(), surplus) {
		t.Errorf("the chain is pruned to %v", s.Keys())
	}
	if bases := strings.Count(strings.Join(s.Keys(), " "), ".verified"); bases != 1 {
		t.Errorf("the chain has %d bases, so the last one has not failed", bases)
	}
}
