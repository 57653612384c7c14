// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/internal/testsupport/s3server"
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
