// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"filippo.io/age"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/adminserver"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/objects"
)

// verification is one call of Verify. Only it holds the identities.
type verification struct {
	grpc.ServerStreamingServer[admin.BackupProgress]
	*Service

	ids    []age.Identity
	result admin.BackupProgress // merged into the last message
}

// Verify verifies a chain or a snapshot.
func (a *adminService) Verify(
	r *admin.VerifyBackupRequest, stream grpc.ServerStreamingServer[admin.BackupProgress],
) (err error) {
	ctx, v := stream.Context(), &verification{ServerStreamingServer: stream, Service: a.service}
	if len(r.GetIdentity()) > 0 {
		v.ids, err = agefile.ParseIdentities(r.GetIdentity())
		if err != nil {
			return status.Errorf(codes.InvalidArgument, "cleat: %v", err)
		}
	}
	v.result.IdentityProven, v.result.Warning = v.prove(ctx, v.ids)
	id, isChain := chain.ParseID(filepath.Base(r.GetName()))
	if isChain || r.GetName() == "" {
		store, all, err := v.chains(ctx)
		if err != nil {
			return err
		}
		if current := v.ChainStatus().Chain; store != nil && current.Number > 0 {
			all = append(all, current) // it may have been deleted, or not be the last
		}
		if !isChain && len(all) > 0 {
			id = all[len(all)-1]
		}
		if slices.Contains(all, id) {
			if !a.replaying.CompareAndSwap(false, true) {
				return status.Error(codes.FailedPrecondition,
					"cleat: this member is already verifying a chain: try again when it has finished")
			}
			defer a.replaying.Store(false)
			return adminserver.SendProgress(v, func(ctx context.Context, done, total *atomic.Int64) (*admin.SavedBackup, error) {
				return v.verifyChain(ctx, store, id, done, total)
			})
		}
	}
	snapshots := v.Admin()
	snapshots.Fetch = v.fetchDecrypted
	err = snapshots.Verify(r, v)
	if status.Code(err) != codes.NotFound || r.GetName() != "" {
		return err
	}
	return v.explainNoBackup(err)
}

func (v *verification) explainNoBackup(notFound error) error {
	now := v.ChainStatus()
	if why := cmp.Or(now.Failure, v.Failure()); why != "" {
		return status.Errorf(codes.NotFound, "cleat: this cluster has no backup, and this member cannot save one: %s", why)
	}
	if now.To != "" {
		return status.Errorf(codes.NotFound, "cleat: %s has no backup of this cluster yet: "+
			"try again when cleatctl backup list shows the first base", now.To)
	}
	return notFound
}

func (v *verification) Send(p *admin.BackupProgress) error {
	if p.GetBackup() != nil {
		proto.Merge(p, &v.result)
	}
	return v.ServerStreamingServer.Send(p)
}

func (v *verification) verifyChain(
	ctx context.Context, store objects.Store, id chain.ID, done, total *atomic.Int64,
) (*admin.SavedBackup, error) {
	c, replayed, err := verifyListed(ctx, store, id, chain.Options{
		Dir:        datadir.ScratchPath(v.dir),
		Identities: v.ids,
		Done:       done,
		Total:      total,
		Pause:      v.pauseAboveReserve(ctx),
	})
	current := v.ChainStatus().Chain
	isCurrent := id == current || current.Number == 0 && c != nil && c.Newest() != nil // the archiver has not seen it yet
	if broken, ok := errors.AsType[*chain.BrokenError](err); ok && isCurrent {
		// Two objects may have one moment, so the name is compared too.
		if c.Newest() != nil && broken.Latest == c.End() && filepath.Base(broken.Object) != c.Tip().Name() {
			return nil, fmt.Errorf("%w; only earlier moments are affected, and continuous-backup-keep will expire them", err)
		}
		return nil, v.renewBase(ctx, err)
	}
	if errors.Is(err, agefile.ErrIdentity) && v.result.IdentityProven && isCurrent {
		return nil, v.renewBase(ctx, err) // the archiver cannot tell if an earlier version has written the piece
	}
	if c != nil && c.Newest() == nil && errors.As(err, new(*chain.BrokenError)) {
		return nil, fmt.Errorf("%w; cleatctl status shows whether one is being written", err)
	}
	if err != nil {
		return nil, err
	}
	saved := &admin.SavedBackup{
		Name:      id.String(),
		Time:      timestamppb.New(c.End().Time),
		Revision:  c.End().Revision,
		Encrypted: c.Tip().Encrypted || !replayed,
	}
	for _, r := range c.Ranges() {
		saved.Bytes += r.Bytes
	}
	v.result.Decrypted = saved.Encrypted && replayed
	return saved, nil
}

// renewBase asks for a base because of a broken object, and adds the outcome to that error.
// This member also schedules one locally, because the ledger write may fail, and members of an
// earlier version ignore it.
func (v *verification) renewBase(ctx context.Context, broken error) error {
	err := v.MarkBroken(ctx)
	v.continuous.owesBase.Store(true)
	if err != nil {
		v.continuous.unmarked.Store(true)
		return fmt.Errorf("%w; the cluster did not record that it needs a new base (%v): "+
			"run the command again when it accepts writes", broken, err)
	}
	return fmt.Errorf("%w; the cluster now writes a new base, from which later moments can be restored", broken)
}

// verifyListed starts again if a member has pruned the chain meanwhile.
func verifyListed(
	ctx context.Context, store objects.Store, id chain.ID, o chain.Options,
) (c *chain.Chain, replayed bool, err error) {
	c, err = chain.Open(ctx, store, id)
	if err != nil {
		return nil, false, err
	}
	replayed, err = c.Verify(ctx, o)
	if err != nil && c.Newest() != nil {
		now, failed := chain.Open(ctx, store, id)
		if failed == nil && now.Newest() != nil && now.Ranges()[0].First != c.Ranges()[0].First {
			return verifyListed(ctx, store, id, o)
		}
	}
	return c, replayed, err
}

// fetchDecrypted opens a snapshot. An encrypted one has no hash that could be checked
// without an identity.
func (v *verification) fetchDecrypted(ctx context.Context, b archive.Backup, done *atomic.Int64) (*os.File, error) {
	if b.Encrypted && len(v.ids) == 0 {
		return nil, status.Errorf(codes.FailedPrecondition,
			"cleat: %s is encrypted, so nothing was checked: run the command again with --identity FILE", b.Name())
	}
	f, err := v.fetchBackup(ctx, b, done)
	if err != nil || !b.Encrypted {
		return f, err
	}
	v.result.Decrypted = true
	pause := v.pauseAboveReserve(ctx)
	// f may be on a file server.
	plain, err := objects.Detach(ctx, filepath.Dir(f.Name()), func(g objects.Gate) (*os.File, error) {
		defer f.Close()
		return agefile.DecryptToTemp(io.NewSectionReader(f, 0, b.Size), v.ids, v.dir, g.Call(pause))
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", b.Name(), err)
	}
	return plain, nil
}
