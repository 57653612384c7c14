// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/cleatd/cleat/backup/archive"
)

// Bucket is a place in a bucket with the backups of a cluster. It implements
// [archive.MarkingStore].
type Bucket struct {
	at      Location
	cluster uint64 // 0: any
	client  minio.Core

	temporary interface{ Expire() } // the keys of client; nil if they are static
}

var _ archive.MarkingStore = (*Bucket)(nil)

// cleanupTimeout limits the requests that continue after their context is done.
const cleanupTimeout = 10 * time.Second

// The suffixes of the empty objects beside a backup.
const (
	mark         = ".part"
	verifiedMark = ".verified"
)

// listing is what a bucket has. The maps are by the name of the backup.
type listing struct {
	backups  []archive.Backup  // the complete ones
	versions map[string]string // also of the incomplete ones
	marks    map[string]time.Time
	verified map[string]bool
}

func (l listing) incomplete(name string) bool {
	_, marked := l.marks[name]
	return marked && !l.verified[name]
}

// List implements archive.Store.
func (b *Bucket) List(ctx context.Context) ([]archive.Backup, error) {
	l, err := b.list(ctx, b.namePrefix())
	return l.backups, b.explain(ctx, err)
}

func (b *Bucket) namePrefix() string {
	if b.cluster == 0 {
		return "cleat-"
	}
	return fmt.Sprintf("cleat-%016x-", b.cluster)
}

func (b *Bucket) list(ctx context.Context, prefix string) (listing, error) {
	l := listing{versions: map[string]string{}, marks: map[string]time.Time{}, verified: map[string]bool{}}
	var found []archive.Backup
	diverged := map[string]bool{}
	for object := range b.client.ListObjectsIter(ctx, b.at.Bucket, minio.ListObjectsOptions{Prefix: b.at.key(prefix)}) {
		if object.Err != nil {
			return listing{}, object.Err
		}
		name := path.Base(object.Key)
		if whole, is := strings.CutSuffix(name, mark); is {
			l.marks[whole] = object.LastModified
		} else if whole, is := strings.CutSuffix(name, verifiedMark); is {
			l.verified[whole] = true
		} else if whole, is := strings.CutSuffix(name, archive.DivergedSuffix); is {
			diverged[whole] = true
		} else if each, is := archive.ParseName(name); is {
			each.Size, each.Version = object.Size, object.ETag
			l.versions[name] = object.ETag
			found = append(found, each)
		}
	}
	if err := context.Cause(ctx); err != nil { // the list may be a part
		return listing{}, err
	}
	for _, each := range found {
		if !l.incomplete(each.Name()) {
			each.Diverged = diverged[each.Name()]
			l.backups = append(l.backups, each)
		}
	}
	archive.Sort(l.backups)
	return l, nil
}

// Save implements archive.Store. It needs the memory of one part. If the name is taken,
// it advances the time: a failed upload would take the existing backup with it. The error
// includes [archive.ErrUndeletable] if the remains of a failed backup must stay.
func (b *Bucket) Save(ctx context.Context, backup archive.Backup, snapshot archive.Snapshot, pause func() error) (archive.Backup, error) {
	ctx, pause, stop := endStalled(ctx, pause)
	defer stop()
	l, err := b.list(ctx, b.namePrefix())
	if err != nil {
		return backup, b.explain(ctx, err)
	}
	b.clean(ctx, l)
	backup.Cluster, backup.Time = b.cluster, backup.Time.UTC().Truncate(time.Second)
	for {
		claimed, err := b.claim(ctx, l, backup.Name())
		if err != nil {
			return backup, b.explain(ctx, err)
		}
		if claimed {
			break
		}
		backup.Time = backup.Time.Add(time.Second)
	}
	if !backup.Encrypted {
		snapshot = archive.WithChecksum(snapshot)
	}
	backup.Size = snapshot.Size()
	key := b.at.key(backup.Name())
	if backup.Version, err = b.saveMarked(ctx, key, snapshot, pause); err != nil {
		return backup, b.discard(ctx, backup.Name(), b.explain(ctx, err))
	}
	return backup, b.explain(ctx, b.unmark(ctx, key))
}

// claim marks a name as incomplete, unless it is taken. Another member may have saved under
// it since l was listed, and the mark would hide that backup and get it deleted. So claim
// lists again. Not all servers support a conditional put.
func (b *Bucket) claim(ctx context.Context, l listing, name string) (claimed bool, err error) {
	if _, taken := l.versions[name]; taken || l.incomplete(name) || l.verified[name] {
		return false, nil
	}
	key := b.at.key(name)
	if err := b.putEmpty(ctx, key+mark); err != nil {
		return false, err
	}
	l, err = b.list(ctx, name)
	if _, taken := l.versions[name]; err == nil && !taken {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	return false, cmp.Or(err, b.unmark(ctx, key))
}

// unmark removes the mark of a backup, or overrides it if the keys cannot delete.
func (b *Bucket) unmark(ctx context.Context, key string) error {
	err := b.remove(ctx, key+mark)
	if errors.Is(err, archive.ErrUndeletable) {
		return b.putEmpty(ctx, key+verifiedMark)
	}
	return err
}

// putEmpty creates an empty object. Object Lock requires a checksum even of that.
func (b *Bucket) putEmpty(ctx context.Context, key string) error {
	_, err := b.client.Client.PutObject(ctx, b.at.Bucket, key, bytes.NewReader(nil), 0, minio.PutObjectOptions{SendContentMd5: true, DisableContentSha256: true})
	return err
}

// uploadOptions are for a snapshot of that size. Object Lock requires a checksum of each
// part, and Content-MD5 is the one that all servers know. To Google, which requires none,
// the library streams one request, and fails if it is asked for a checksum.
//
// Without TLS, the library would sign a body in chunks, and send an empty one without
// Content-Length, which servers refuse. The signature covers Content-MD5 instead.
func (b *Bucket) uploadOptions(size int64) minio.PutObjectOptions {
	return minio.PutObjectOptions{
		PartSize: partSize(size), ContentType: "application/octet-stream", DisableContentSha256: true,
		SendContentMd5: !s3utils.IsGoogleEndpoint(*b.client.EndpointURL()),
	}
}

// saveMarked uploads a file, and reads it back.
func (b *Bucket) saveMarked(ctx context.Context, key string, snapshot archive.Snapshot, pause func() error) (etag string, err error) {
	// Keys that may not read fail here, not after an upload that may have to stay.
	if _, err := b.read(ctx, key+mark, io.Discard, pause); err != nil {
		return "", fmt.Errorf("read a new object back: %w", err)
	}
	written := sha256.New()
	from := &paced{from: io.TeeReader(snapshot, written), pause: pause}
	if etag, err = b.upload(ctx, key, from, b.uploadOptions(snapshot.Size())); err != nil {
		return "", err
	}
	read := sha256.New()
	size, err := b.read(ctx, key, read, pause)
	if err != nil {
		return "", fmt.Errorf("read it back: %w", err)
	}
	if size != snapshot.Size() || !bytes.Equal(read.Sum(nil), written.Sum(nil)) {
		return "", errors.New("the server returns other data than was sent: check it, or use another one")
	}
	return etag, nil
}

// partSize returns the size of each part of an upload. S3 permits 10,000 parts.
func partSize(size int64) uint64 { return uint64(max(8<<20, size/9_999)) }

// paced calls pause after each block.
type paced struct {
	from  io.Reader
	pause func() error
	block int // bytes since the last pause
}

func (p *paced) Read(to []byte) (int, error) {
	n, err := p.from.Read(to[:min(len(to), archive.BlockSize-p.block)])
	if p.block += n; p.block == archive.BlockSize {
		p.block = 0
		err = cmp.Or(p.pause(), err)
	}
	return n, err
}

// Open implements archive.Store.
func (b *Bucket) Open(ctx context.Context, backup archive.Backup, dir string, pause func() error) (*os.File, error) {
	return b.OpenFile(ctx, backup.Name(), dir, pause)
}

// OpenFile fetches a file of any name as Open does.
func (b *Bucket) OpenFile(ctx context.Context, name, dir string, pause func() error) (_ *os.File, err error) {
	ctx, pause, stop := endStalled(ctx, pause)
	defer stop()
	to, err := os.CreateTemp(dir, "backup-*.tmp")
	if err != nil {
		return nil, err
	}
	if err = os.Remove(to.Name()); err == nil {
		_, err = b.read(ctx, b.at.key(name), to, pause)
	}
	if err != nil {
		return nil, errors.Join(b.explain(ctx, err), to.Close())
	}
	return to, nil
}

// Size returns the size of a file.
func (b *Bucket) Size(ctx context.Context, name string) (int64, error) {
	info, err := b.client.StatObject(ctx, b.at.Bucket, b.at.key(name), minio.StatObjectOptions{})
	return info.Size, b.explain(ctx, err)
}

// MarkDiverged implements archive.MarkingStore.
func (b *Bucket) MarkDiverged(ctx context.Context, backup archive.Backup) error {
	return b.explain(ctx, b.putEmpty(ctx, b.at.key(backup.Name()+archive.DivergedSuffix)))
}

// Remove implements archive.Store.
func (b *Bucket) Remove(ctx context.Context, backup archive.Backup) error {
	if backup.Version != "" { // from a listing, so compare it with one
		if l, err := b.list(ctx, backup.Name()); err != nil || l.versions[backup.Name()] != backup.Version {
			return b.explain(ctx, err)
		}
	}
	return b.explain(ctx, b.remove(ctx, b.at.key(backup.Name())))
}

func (b *Bucket) remove(ctx context.Context, key string) error {
	return undeletable(b.client.RemoveObject(ctx, b.at.Bucket, key, minio.RemoveObjectOptions{}))
}

// undeletable adds [archive.ErrUndeletable] to the error of a deletion that was refused.
func undeletable(err error) error {
	if code := minio.ToErrorResponse(err).StatusCode; code == http.StatusForbidden || code == http.StatusMethodNotAllowed {
		return fmt.Errorf("%w: %w", archive.ErrUndeletable, err)
	}
	return err
}

// clean deletes what crashes have left, and the marks of verified backups. It stops at the
// first error, which keys that cannot delete always get; the next backup tries again.
func (b *Bucket) clean(ctx context.Context, l listing) {
	for _, name := range slices.Sorted(maps.Keys(l.marks)) {
		if l.incomplete(name) && time.Since(l.marks[name]) > archive.AbandonedAfter && b.removeIncomplete(ctx, name) != nil {
			break
		}
	}
	for _, name := range slices.Sorted(maps.Keys(l.verified)) {
		if b.remove(ctx, b.at.key(name+mark)) != nil || b.remove(ctx, b.at.key(name+verifiedMark)) != nil {
			break
		}
	}
}

// removeIncomplete removes a backup, the mark last, unless another member has completed
// one of this name.
func (b *Bucket) removeIncomplete(ctx context.Context, name string) error {
	l, err := b.list(ctx, name)
	if err != nil || !l.incomplete(name) {
		return err
	}
	key := b.at.key(name)
	aborted := undeletable(b.client.RemoveIncompleteUpload(ctx, b.at.Bucket, key))
	if err := cmp.Or(b.remove(ctx, key), aborted); err != nil {
		return err
	}
	return b.remove(ctx, key+mark)
}

// discard removes a backup that has failed, also when ctx is done, and returns the
// reason. What it cannot remove stays marked.
func (b *Bucket) discard(ctx context.Context, name string, why error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	switch err := b.removeIncomplete(ctx, name); {
	case errors.Is(err, archive.ErrUndeletable):
		return fmt.Errorf("%w; a part of the backup stays there: %w", why, archive.ErrUndeletable)
	case err != nil:
		return fmt.Errorf("%w; a part of the backup stays there for a day", why)
	}
	return why
}
