// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/test/support/s3server"
)

func TestBucket_WithKeysThatCannotDelete(t *testing.T) {
	m := s3server.StartMemory(t)
	m.Deny(http.MethodDelete)
	b := open(t, m.Server, keys, 1)
	saved, err := b.Save(t.Context(), archive.Backup{Time: noon, Manual: true}, strings.NewReader("first"), never)
	if all, listErr := b.List(t.Context()); err != nil || listErr != nil || !slices.Equal(all, []archive.Backup{saved}) {
		t.Fatalf("after %v the bucket has %v, %v", err, all, listErr)
	}
	if err := b.Remove(t.Context(), saved); !errors.Is(err, archive.ErrUndeletable) {
		t.Errorf("remove: %v", err)
	}

	// Days later, keys that may delete remove the marks, and not the backup.
	m.Deny()
	m.Put(b.at.key(saved.Name()+mark), nil, 2*archive.AbandonedAfter)
	next, err := b.Save(t.Context(), archive.Backup{Time: noon.Add(time.Hour)}, strings.NewReader("second"), never)
	if want := []string{b.at.key(saved.Name()), b.at.key(next.Name())}; err != nil || !slices.Equal(m.Keys(), want) {
		t.Errorf("after %v the bucket has %v, want %v", err, m.Keys(), want)
	}
}

func TestBucket_UploadsNothingThatItCannotReadBack(t *testing.T) {
	m := s3server.StartMemory(t)
	m.Deny(http.MethodDelete, http.MethodGet)
	_, err := open(t, m.Server, keys, 1).Save(t.Context(), archive.Backup{Time: noon}, strings.NewReader("data"), never)
	if !errors.Is(err, archive.ErrUndeletable) || !strings.Contains(err.Error(), "permit these keys to list, read and write") {
		t.Errorf("the error is %v", err)
	}
	if left := m.Keys(); len(left) != 1 || !strings.HasSuffix(left[0], mark) {
		t.Errorf("the bucket has %v, want only a mark", left)
	}
}

// The library encodes bodies differently without TLS.
func TestBucket_SendsContentLengthWithoutTLS(t *testing.T) {
	m, ctx := s3server.StartMemory(t), t.Context()
	m.Deny(http.MethodDelete) // for the marker .verified
	plain := httptest.NewServer(m)
	defer plain.Close()
	b := open(t, s3server.Server{URL: plain.URL}, keys, 1)
	saved, err := b.Save(ctx, archive.Backup{Time: noon}, strings.NewReader("data"), never)
	err = errors.Join(err, b.MarkDiverged(ctx, saved),
		b.Objects().Put(ctx, "a/whole", bytes.NewReader(nil), 0), b.Objects().Put(ctx, "a/streamed", strings.NewReader(""), 1))
	if err != nil {
		t.Error(err)
	}
}

// With a region, presigning a URL sends no request.
func TestBucket_Addressing(t *testing.T) {
	for addressing, want := range map[string]string{
		"auto":         "https://s3.example.org/backups/x?",
		"path":         "https://s3.example.org/backups/x?",
		"virtual-host": "https://backups.s3.example.org/x?",
	} {
		b, err := New(Server{Endpoint: "https://s3.example.org", Region: "here", Addressing: addressing, Keys: keys}, Location{Bucket: "backups"}, 1)
		if err != nil {
			t.Fatal(err)
		}
		if u, err := b.client.PresignedGetObject(t.Context(), "backups", "x", time.Hour, nil); err != nil || !strings.HasPrefix(u.String(), want) {
			t.Errorf("%s: %v, %v, want %s", addressing, u, err, want)
		}
	}
}

func TestBucket_RequestsNoChecksumThatTheLibraryRefuses(t *testing.T) {
	for endpoint, want := range map[string]bool{"": true, "https://storage.googleapis.com": false} {
		b, err := New(Server{Endpoint: endpoint, Keys: keys}, Location{Bucket: "backups"}, 1) // does not connect
		if err != nil || b.uploadOptions(1).SendContentMd5 != want {
			t.Errorf("%q: %v, want a checksum: %t", endpoint, err, want)
		}
	}
}

func TestBucket_TellsALockByItsErrorCode(t *testing.T) {
	for _, c := range []struct {
		status int
		code   string
		isLock bool
	}{
		{http.StatusConflict, "ObjectLockedByBucketPolicy", true},
		{http.StatusForbidden, "ObjectLockedByBucketPolicy", true},
		{http.StatusForbidden, "SomeRetentionRule", true},
		{http.StatusConflict, "OperationAborted", false},
		{http.StatusForbidden, "SignatureDoesNotMatch", false},
		{http.StatusForbidden, "RequestTimeTooSkewed", false},
	} {
		t.Run(fmt.Sprint(c.status, c.code), func(t *testing.T) {
			m := s3server.StartMemory(t)
			locked := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method != http.MethodDelete {
					m.ServeHTTP(w, r)
					return
				}
				w.WriteHeader(c.status)
				fmt.Fprintf(w, "<Error><Code>%s</Code><Message>no</Message></Error>", c.code)
			}))
			defer locked.Close()
			b := open(t, s3server.Server{URL: locked.URL}, keys, 1)
			saved, err := b.Save(t.Context(), archive.Backup{Time: noon}, strings.NewReader("data"), never)
			all, listErr := b.List(t.Context())
			if listErr != nil || (err == nil) != c.isLock || slices.Contains(all, saved) != c.isLock {
				t.Errorf("after %v the bucket has %v, %v", err, all, listErr)
			}
			if err := b.Objects().Remove(t.Context(), "x"); err == nil || errors.Is(err, archive.ErrUndeletable) != c.isLock {
				t.Errorf("remove: %v", err)
			}
		})
	}
}

// dialedAddress returns where a request for a bucket would go. The transport resolves no name, has no
// proxy, and opens no connection.
func dialedAddress(t *testing.T, s Server, bucket string) string {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	dialed := make(chan string, attempts)
	dial := func(_ context.Context, _, address string) (net.Conn, error) {
		dialed <- address
		cancel()
		return nil, errors.New("the test has no network")
	}
	usual := minio.DefaultTransport
	defer func() { minio.DefaultTransport = usual }()
	minio.DefaultTransport = func(bool) (*http.Transport, error) { return &http.Transport{DialContext: dial}, nil }
	b, err := New(s, Location{Bucket: bucket}, 1)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := b.List(ctx); len(dialed) == 0 {
		t.Fatalf("nothing was dialed: %v", err)
	}
	return <-dialed
}

func TestBucket_DialsTheEndpointThatWasGiven(t *testing.T) {
	for _, c := range []struct{ endpoint, bucket, want string }{
		{"s3.eu-west-1.amazonaws.com", "backups", "backups.s3.eu-west-1.amazonaws.com:443"},
		{"s3.eu-west-1.amazonaws.com", "our.backups", "s3.eu-west-1.amazonaws.com:443"},
		{"s3.eu-west-1.amazonaws.com:8443", "backups", "backups.s3.eu-west-1.amazonaws.com:8443"},
		{"s3.dualstack.eu-west-1.amazonaws.com", "backups", "backups.s3.dualstack.eu-west-1.amazonaws.com:443"},
		{"s3.dualstack.eu-west-1.amazonaws.com", "our.backups", "s3.dualstack.eu-west-1.amazonaws.com:443"},
		{"s3.cn-north-1.amazonaws.com.cn", "backups", "backups.s3.cn-north-1.amazonaws.com.cn:443"},
		{"s3.xx-new-1.amazonaws.com", "backups", "backups.s3.xx-new-1.amazonaws.com:443"},
		{"s3.example.org", "backups", "s3.example.org:443"},
	} {
		if got := dialedAddress(t, Server{Endpoint: "https://" + c.endpoint, Keys: keys}, c.bucket); got != c.want {
			t.Errorf("the bucket %s at %s is dialed as %s, want %s", c.bucket, c.endpoint, got, c.want)
		}
	}
	const want = "backups.s3.dualstack.eu-west-1.amazonaws.com:443"
	if got := dialedAddress(t, Server{Region: "eu-west-1", Keys: keys}, "backups"); got != want {
		t.Errorf("without an endpoint it dials %s, want %s", got, want)
	}
}
