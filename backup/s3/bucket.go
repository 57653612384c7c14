// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	_ "golang.org/x/crypto/x509roots/fallback" // containers have no CA certificates of a system

	"github.com/cleatd/cleat/backup/archive"
)

// Server says how to reach a bucket.
type Server struct {
	Endpoint string // URL; empty: Amazon's
	Region   string // empty: the server tells it
	CAFile   string // certificates in PEM; empty: the system's
	Keys     Keys
}

// Bucket is a place in a bucket with the backups of a cluster. It implements
// [archive.MarkingStore].
type Bucket struct {
	at      Location
	cluster uint64 // 0: any
	client  minio.Core
}

var _ archive.MarkingStore = (*Bucket)(nil)

const amazon = "https://s3.amazonaws.com"

// attempts is how often a request is made that fails for a reason that may pass, within
// about five seconds.
const attempts = 8

// New returns the backups of a cluster, or of any if it is 0. It reads the file of
// certificates, and does not connect.
func New(s Server, at Location, cluster uint64) (*Bucket, error) {
	if s.Endpoint == "" {
		s.Endpoint = amazon
	}
	endpoint, err := parseEndpoint(s.Endpoint)
	if err != nil {
		return nil, fmt.Errorf("backup-s3-endpoint: %w", err)
	}
	if s.Keys == (Keys{}) { // the library would connect without any
		return nil, ErrNoKeys
	}
	secure := endpoint.Scheme == "https"
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	if s.CAFile != "" && secure {
		pem, err := os.ReadFile(s.CAFile)
		if err != nil {
			return nil, fmt.Errorf("backup-s3-ca-file: %w", err)
		}
		transport.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("backup-s3-ca-file: %s has no certificate in PEM", s.CAFile)
		}
	}
	client, err := minio.NewCore(endpoint.Host, &minio.Options{
		Creds:  credentials.NewStaticV4(s.Keys.id, s.Keys.secret, s.Keys.token),
		Secure: secure, Region: s.Region, Transport: transport, MaxRetries: attempts,
	})
	if err != nil {
		return nil, fmt.Errorf("backup-s3-endpoint: %w", err)
	}
	return &Bucket{at, cluster, *client}, nil
}

const mark = ".part"

// List implements archive.Store.
func (b *Bucket) List(ctx context.Context) ([]archive.Backup, error) {
	found, _, err := b.list(ctx)
	return found, b.explain(ctx, err)
}

// list also returns the marks and their times.
func (b *Bucket) list(ctx context.Context) (found []archive.Backup, marks map[string]time.Time, err error) {
	prefix := "cleat-"
	if b.cluster != 0 {
		prefix += fmt.Sprintf("%016x-", b.cluster)
	}
	marks = map[string]time.Time{}
	diverged := map[string]bool{}
	for object := range b.client.ListObjectsIter(ctx, b.at.Bucket, minio.ListObjectsOptions{Prefix: b.at.key(prefix)}) {
		if object.Err != nil {
			return nil, nil, object.Err
		}
		name := path.Base(object.Key)
		if whole, is := strings.CutSuffix(name, mark); is {
			marks[whole] = object.LastModified
		} else if whole, is := strings.CutSuffix(name, archive.DivergedSuffix); is {
			diverged[whole] = true
		} else if each, is := archive.ParseName(name); is {
			each.Size = object.Size
			found = append(found, each)
		}
	}
	if err := context.Cause(ctx); err != nil { // the list may be a part
		return nil, nil, err
	}
	whole := found[:0]
	for _, each := range found {
		if _, marked := marks[each.Name()]; !marked {
			each.Diverged = diverged[each.Name()]
			whole = append(whole, each)
		}
	}
	archive.Sort(whole)
	return whole, marks, nil
}

// Save implements archive.Store. It needs the memory of one part. If the name is taken,
// it advances the time: a failed upload would take the existing backup with it.
func (b *Bucket) Save(ctx context.Context, backup archive.Backup, snapshot archive.Snapshot, pause func() error) (archive.Backup, error) {
	ctx, pause, stop := endStalled(ctx, pause)
	defer stop()
	found, marks, err := b.list(ctx)
	if err != nil {
		return backup, b.explain(ctx, err)
	}
	b.clean(ctx, marks)
	backup.Cluster, backup.Time = b.cluster, backup.Time.UTC().Truncate(time.Second)
	sameName := func(other archive.Backup) bool { return other.Name() == backup.Name() }
	for !marks[backup.Name()].IsZero() || slices.ContainsFunc(found, sameName) {
		backup.Time = backup.Time.Add(time.Second)
	}
	backup.Size = snapshot.Size() + sha256.Size
	key := b.at.key(backup.Name())
	if err := b.putEmpty(ctx, key+mark); err != nil {
		return backup, b.explain(ctx, err)
	}
	if err := b.saveMarked(ctx, key, snapshot, pause); err != nil {
		return backup, b.discard(ctx, key, b.explain(ctx, err))
	}
	return backup, b.explain(ctx, b.remove(ctx, key+mark))
}

func (b *Bucket) putEmpty(ctx context.Context, key string) error {
	_, err := b.client.Client.PutObject(ctx, b.at.Bucket, key, bytes.NewReader(nil), 0, minio.PutObjectOptions{})
	return err
}

// saveMarked uploads a snapshot with its checksum, and reads it back.
func (b *Bucket) saveMarked(ctx context.Context, key string, snapshot archive.Snapshot, pause func() error) error {
	written := &summed{from: snapshot, sum: sha256.New(), pause: pause}
	// Without a size, the library keeps each part in memory, and so can send it again.
	_, err := b.client.Client.PutObject(ctx, b.at.Bucket, key, written, -1, minio.PutObjectOptions{
		PartSize: partSize(snapshot.Size()), ContentType: "application/octet-stream",
	})
	if err != nil {
		return err
	}
	read := sha256.New()
	size, err := b.read(ctx, key, &withoutLast{to: read}, pause)
	if err != nil {
		return fmt.Errorf("read it back: %w", err)
	}
	if size != snapshot.Size()+sha256.Size || !bytes.Equal(read.Sum(nil), written.sum.Sum(nil)) {
		return errors.New("the server returns other data than was sent: check it, or use another one")
	}
	return nil
}

// partSize returns the size of each part of an upload. S3 permits 10,000 parts.
func partSize(size int64) uint64 { return uint64(max(8<<20, size/9_999)) }

// summed is a snapshot with its checksum at the end.
type summed struct {
	from  io.Reader
	sum   hash.Hash
	pause func() error
	last  *bytes.Reader // the checksum, once from has ended
	block int           // bytes since the last pause
}

func (s *summed) Read(to []byte) (int, error) {
	if s.last != nil {
		return s.last.Read(to)
	}
	n, err := s.from.Read(to[:min(len(to), archive.BlockSize-s.block)])
	s.sum.Write(to[:n])
	if s.block += n; s.block == archive.BlockSize {
		s.block = 0
		if err := s.pause(); err != nil {
			return n, err
		}
	}
	if errors.Is(err, io.EOF) {
		s.last, err = bytes.NewReader(s.sum.Sum(nil)), nil
	}
	return n, err
}

// withoutLast passes on everything but the checksum at the end.
type withoutLast struct {
	to   io.Writer
	held []byte
}

func (w *withoutLast) Write(b []byte) (int, error) {
	w.held = append(w.held, b...)
	if n := len(w.held) - sha256.Size; n > 0 {
		if _, err := w.to.Write(w.held[:n]); err != nil {
			return 0, err
		}
		w.held = append(w.held[:0], w.held[n:]...)
	}
	return len(b), nil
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
	return b.explain(ctx, b.remove(ctx, b.at.key(backup.Name())))
}

func (b *Bucket) remove(ctx context.Context, key string) error {
	return b.client.RemoveObject(ctx, b.at.Bucket, key, minio.RemoveObjectOptions{})
}

// clean deletes what crashes have left.
func (b *Bucket) clean(ctx context.Context, marks map[string]time.Time) {
	for name, made := range marks {
		if time.Since(made) > archive.AbandonedAfter {
			_ = b.removeMarked(ctx, b.at.key(name)) // the next backup tries again
		}
	}
}

// removeMarked removes an incomplete backup, the mark last.
func (b *Bucket) removeMarked(ctx context.Context, key string) error {
	if err := b.client.RemoveIncompleteUpload(ctx, b.at.Bucket, key); err != nil {
		return err
	}
	if err := b.remove(ctx, key); err != nil {
		return err
	}
	return b.remove(ctx, key+mark)
}

// discard removes a backup that has failed, also when ctx has ended, and returns the
// reason. What it cannot remove stays marked.
func (b *Bucket) discard(ctx context.Context, key string, why error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	_, err := b.client.StatObject(ctx, b.at.Bucket, key+mark, minio.StatObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return why // another member has completed a backup of this name, and relies on it
	}
	if err != nil || b.removeMarked(ctx, key) != nil {
		return fmt.Errorf("%w; a part of the backup stays there for a day", why)
	}
	return why
}
