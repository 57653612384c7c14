// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/objects"
	"github.com/cleatd/cleat/internal/durable"
)

// Bucket is the [Location] that holds the backups of a cluster. It implements
// [archive.MarkingStore].
type Bucket struct {
	snapshots
	at     Location
	client minio.Core

	temporary interface{ Expire() } // the credentials of client; nil if they are static
}

// snapshots lets Bucket embed the interface without exporting a field.
type snapshots = archive.MarkingStore

// Objects returns the objects at the bucket's location, whichever cluster they belong to.
func (b *Bucket) Objects() objects.Store { return target{bucket: b} }

// OpenFile fetches a file of any name as Open does.
func (b *Bucket) OpenFile(ctx context.Context, name, dir string, pause func() error) (*os.File, error) {
	return target{bucket: b}.Open(ctx, name, dir, pause)
}

// Size returns the size of a file.
func (b *Bucket) Size(ctx context.Context, name string) (int64, error) {
	info, err := b.client.StatObject(ctx, b.at.Bucket, b.at.key(name), minio.StatObjectOptions{})
	return info.Size, b.explain(ctx, err)
}

// target implements objects.Target.
type target struct {
	bucket  *Bucket
	patient bool // use the long stall timeout: a failed transfer of a snapshot is retried only after minutes
}

// cleanupTimeout limits the requests that continue after their context is done.
const cleanupTimeout = 10 * time.Second

// List implements objects.Store, with one request for each 1,000 names.
func (t target) List(ctx context.Context, prefix, after string) (found []objects.Info, _ error) {
	l, err := t.list(ctx, prefix, after)
	for name, object := range l {
		if !l.incomplete(name) {
			found = append(found, object.Info)
		}
	}
	return found, err
}

// list includes the incomplete objects.
func (t target) list(ctx context.Context, prefix, after string) (listing, error) {
	b, l := t.bucket, listing{}
	ctx, w := newWatchdog(ctx, t.patient)
	defer w.stop()
	dir, _ := path.Split(prefix)
	options := minio.ListObjectsOptions{Prefix: b.at.key(prefix)}
	if after != "" {
		options.StartAfter = b.at.key(dir + after)
	}
	for object := range b.client.ListObjectsIter(ctx, b.at.Bucket, options) {
		if object.Err != nil {
			return nil, b.explain(ctx, object.Err)
		}
		w.progress(0)
		// Servers also return the directory named after, and the empty object that stands for dir.
		if name := strings.TrimPrefix(object.Key, b.at.key(dir)); name > after {
			l[name] = listed{objects.Info{Name: name, Size: object.Size, Version: object.ETag}, object.LastModified}
		}
	}
	if err := ctx.Err(); err != nil { // the library ends a canceled listing without an error
		return nil, b.explain(ctx, err)
	}
	return l, nil
}

// Put implements objects.Store. A *bytes.Reader takes one request. Other content needs the
// memory of one part, and may be ten times as large as size.
func (t target) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	if _, whole := content.(*bytes.Reader); !whole {
		t.abortAbandoned(ctx, path.Dir(name)+"/")
	}
	_, err := t.put(ctx, name, content, 10*size)
	return err
}

// put stores at most limit bytes, and returns their ETag.
func (t target) put(ctx context.Context, name string, content io.Reader, limit int64) (etag string, err error) {
	b := t.bucket
	ctx, w := newWatchdog(ctx, t.patient)
	defer w.stop()
	options := b.uploadOptions(limit)
	options.Progress = objects.ReaderFunc(func(sent []byte) (int, error) {
		w.progress(len(sent))
		return len(sent), nil
	})
	if whole, is := content.(*bytes.Reader); is {
		options.DisableMultipart = true
		uploaded, err := b.client.Client.PutObject(ctx, b.at.Bucket, b.at.key(name), whole, int64(whole.Len()), options)
		return uploaded.ETag, b.explain(ctx, err)
	}
	etag, err = b.upload(ctx, b.at.key(name), objects.ReaderFunc(w.exempt(content.Read)), options)
	return etag, b.explain(ctx, err)
}

// uploadOptions are for an object of that size. Object Lock requires a checksum of each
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

// partSize returns the size of each part of an upload. S3 permits 10,000 parts.
func partSize(size int64) uint64 { return uint64(max(8<<20, size/9_999)) }

// upload stores content of unknown size, and returns its ETag. The library keeps each part in
// memory, and so can send it again. It takes up to a minute to abort a canceled upload, which
// continues in the background after cleanupTimeout.
func (b *Bucket) upload(
	ctx context.Context, key string, content io.Reader, options minio.PutObjectOptions,
) (string, error) {
	// The library would take io.ErrUnexpectedEOF for the end, and ignore an error that comes
	// with the last bytes of a part. It must not read content after this function returns.
	var reading sync.Mutex
	whole := objects.ReaderFunc(func(to []byte) (n int, err error) {
		reading.Lock()
		defer reading.Unlock()
		if err = ctx.Err(); err == nil {
			n, err = content.Read(to)
		}
		if err != nil && err != io.EOF {
			return 0, fmt.Errorf("read what to upload: %w", err)
		}
		return n, err
	})
	var uploaded minio.UploadInfo
	done := make(chan error, 2)
	go func() {
		var err error
		uploaded, err = b.client.Client.PutObject(ctx, b.at.Bucket, key, whole, -1, options)
		done <- err
	}()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cleanupTimeout, func() { done <- ctx.Err() }) })()
	err := <-done
	reading.Lock()
	defer reading.Unlock()
	if err != nil {
		return "", err
	}
	return uploaded.ETag, nil
}

// abortAbandoned deletes the parts that killed processes have left in dir. It ignores
// errors: the keys need not permit this, and the next upload tries again.
func (t target) abortAbandoned(ctx context.Context, dir string) {
	b := t.bucket
	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()
	found, _ := b.client.ListMultipartUploads(ctx, b.at.Bucket, b.at.key(dir), "", "", "", 1000)
	for _, upload := range found.Uploads {
		if time.Since(upload.Initiated) > objects.AbandonedAfter {
			_ = b.client.AbortMultipartUpload(ctx, b.at.Bucket, upload.Key, upload.UploadID)
		}
	}
}

// Get implements objects.Store.
func (t target) Get(ctx context.Context, name string, to io.Writer) error {
	b := t.bucket
	ctx, w := newWatchdog(ctx, t.patient)
	defer w.stop()
	err := b.read(ctx, b.at.key(name), objects.WriterFunc(w.exempt(to.Write)))
	// The library also reports NoSuchKey for a 404 without S3's XML, as from a proxy.
	if said := minio.ToErrorResponse(err); said.Code == minio.NoSuchKey && said.XMLName.Local != "" {
		return fmt.Errorf("%s/%s: %w", b.at, name, fs.ErrNotExist)
	}
	return b.explain(ctx, err)
}

// Open implements objects.Target.
func (t target) Open(ctx context.Context, name, dir string, pause func() error) (*os.File, error) {
	t.patient = true
	to, err := durable.CreateUnlinked(dir)
	if err != nil {
		return nil, err
	}
	if err := t.Get(ctx, name, objects.Paced(to, pause)); err != nil {
		return nil, errors.Join(err, to.Close())
	}
	return to, nil
}

// Remove implements objects.Store. The error includes [archive.ErrUndeletable] if the
// server refuses.
func (t target) Remove(ctx context.Context, name string) error {
	b := t.bucket
	ctx, w := newWatchdog(ctx, t.patient)
	defer w.stop()
	err := b.client.RemoveObject(ctx, b.at.Bucket, b.at.key(name), minio.RemoveObjectOptions{})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey { // from Google
		return nil
	}
	return b.explain(ctx, undeletable(err))
}

// undeletable adds [archive.ErrUndeletable] to the error of a deletion that a policy or a lock has
// refused.
func undeletable(err error) error {
	if isRefusal(minio.ToErrorResponse(err)) {
		return fmt.Errorf("%w: %w", archive.ErrUndeletable, err)
	}
	return err
}

// isRefusal decides by the error code, because a status has several meanings: 409 is a lock or a
// conflict that passes, and 403 a policy or a request that the server could not authenticate. Servers
// have codes of their own for retention rules, so the status decides for an unknown code.
func isRefusal(said minio.ErrorResponse) bool {
	switch {
	case said.Code == "ObjectLockedByBucketPolicy": // Cloudflare R2
		return true
	case said.Code == "RequestTimeTooSkewed", slices.Contains(slices.Concat(wrongKeys, wrongToken), said.Code):
		return false
	}
	return said.StatusCode == http.StatusForbidden || said.StatusCode == http.StatusMethodNotAllowed
}
