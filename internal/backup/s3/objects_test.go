// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/objects"
	"github.com/cleatd/cleat/test/support/s3server"
)

// behind returns a server that handles the requests for m. Test servers share a certificate.
func behind(t *testing.T, m *s3server.Memory, handle http.HandlerFunc) s3server.Server {
	front := httptest.NewTLSServer(handle)
	t.Cleanup(front.Close)
	return s3server.Server{URL: front.URL, CAFile: m.CAFile}
}

func TestObjects_PutListGetRemove(t *testing.T) {
	s, ctx, large := open(t, s3server.Start(t), keys, 1).Objects(), t.Context(), randomSnapshot()
	err := errors.Join(
		s.Put(ctx, "a/1", bytes.NewReader([]byte("one")), 3), s.Put(ctx, "a/2 +%", bytes.NewReader(nil), 0),
		s.Put(ctx, "a/3", bytes.NewBuffer(large), 1), s.Put(ctx, "b/1", strings.NewReader(""), 100), s.Put(ctx, "top", strings.NewReader("t"), 1))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		dir, after string
		want       []objects.Info
	}{
		{"", "", []objects.Info{{Name: "a/"}, {Name: "b/"}, {Name: "top", Size: 1}}},
		{"", "a/", []objects.Info{{Name: "b/"}, {Name: "top", Size: 1}}},
		{"a/", "1", []objects.Info{{Name: "2 +%"}, {Name: "3", Size: int64(len(large))}}},
		{"a/", "3", nil},
		{"a/2", "", []objects.Info{{Name: "2 +%"}}},
		{"t", "", []objects.Info{{Name: "top", Size: 1}}},
		{"missing/", "", nil},
	} {
		got, err := s.List(ctx, c.dir, c.after)
		for i := range got {
			got[i].Version = ""
		}
		slices.SortFunc(got, func(a, b objects.Info) int { return strings.Compare(a.Name, b.Name) })
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%q after %q: %v, %v, want %v", c.dir, c.after, got, err, c.want)
		}
	}
	for name, want := range map[string][]byte{"a/1": []byte("one"), "a/2 +%": nil, "a/3": large, "b/1": nil} {
		var got bytes.Buffer
		if err := s.Get(ctx, name, &got); err != nil || !bytes.Equal(got.Bytes(), want) {
			t.Errorf("%s: %d bytes, %v", name, got.Len(), err)
		}
	}
	if err := errors.Join(s.Remove(ctx, "a/1"), s.Remove(ctx, "a/1")); err != nil {
		t.Error(err)
	}
	if err := s.Get(ctx, "a/1", io.Discard); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a removed object: %v", err)
	}
	canceled, cancel := context.WithCancel(ctx)
	cancel()
	if got, err := s.List(canceled, "a/", ""); !errors.Is(err, context.Canceled) {
		t.Errorf("a canceled listing: %v, %v", got, err)
	}
}

func TestObjects_SmallOnesCostOneRequest(t *testing.T) {
	m, ctx := s3server.StartMemory(t), t.Context()
	var requests atomic.Int64
	s := open(t, behind(t, m, func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if r.URL.Query().Has("list-type") && r.URL.Query().Get("start-after") != "some/where/a/0" {
			t.Errorf("the server cannot skip older names: %s", r.URL)
		}
		m.ServeHTTP(w, r)
	}), keys, 1).Objects()
	_, err := s.List(ctx, "a/", "0")
	err = errors.Join(err, s.Put(ctx, "a/1", bytes.NewReader([]byte("one")), 3), s.Get(ctx, "a/1", io.Discard), s.Remove(ctx, "a/1"))
	if err != nil || requests.Load() != 5 {
		t.Errorf("%d requests, want four and one for the region: %v", requests.Load(), err)
	}
	m.Deny(http.MethodDelete, http.MethodGet)
	if err := s.Remove(ctx, "a/1"); !errors.Is(err, archive.ErrUndeletable) {
		t.Errorf("a refused deletion: %v", err)
	}
	if err := s.Get(ctx, "a/1", io.Discard); err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "permit these keys") {
		t.Errorf("a refused read: %v", err)
	}
}

func TestObjects_InterruptedUploadLeavesNothing(t *testing.T) {
	b := open(t, s3server.Start(t), keys, 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for _, c := range []struct {
		rest io.Reader
		want error
	}{
		{iotest.ErrReader(io.ErrUnexpectedEOF), io.ErrUnexpectedEOF},
		{objects.ReaderFunc(func([]byte) (int, error) { cancel(); return 0, io.EOF }), context.Canceled},
	} {
		if err := b.Objects().Put(ctx, "a/1", io.MultiReader(bytes.NewReader(randomSnapshot()), c.rest), 1); !errors.Is(err, c.want) {
			t.Errorf("%v, want %v", err, c.want)
		}
		left, err := b.Objects().List(t.Context(), "a/", "")
		parts, partsErr := b.client.ListMultipartUploads(t.Context(), b.at.Bucket, b.at.key("a/1"), "", "", "", 10)
		if err := errors.Join(err, partsErr); err != nil || len(left)+len(parts.Uploads) > 0 {
			t.Errorf("after %v the bucket has %v and %v, %v", c.want, left, parts.Uploads, err)
		}
	}
}

func TestObjects_AbortsOnlyAbandonedUploadsOfTheDirectory(t *testing.T) {
	m := s3server.StartMemory(t)
	m.Begin("some/where/a/killed", 2*archive.AbandonedAfter)
	m.Begin("some/where/a/running", time.Hour)
	m.Begin("some/where/another", 2*archive.AbandonedAfter)
	err := open(t, m.Server, keys, 1).Objects().Put(t.Context(), "a/1", strings.NewReader("one"), 3)
	if want := []string{"+some/where/a/running", "+some/where/another", "some/where/a/1"}; err != nil || !slices.Equal(m.Keys(), want) {
		t.Errorf("after %v the bucket has %v", err, m.Keys())
	}
}

func TestObjects_GetResumesOrFails(t *testing.T) {
	const data = "0123456789"
	m := s3server.StartMemory(t)
	m.Put("some/where/x", []byte(data), 0)
	for resumed, complete := range map[string]bool{"456789": true, "45": false, "": false, data: false} {
		s := open(t, behind(t, m, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("ETag", `"1"`)
			w.Header().Set("Last-Modified", noon.Format(http.TimeFormat))
			switch {
			case r.URL.Query().Has("location"):
				m.ServeHTTP(w, r)
			case r.Header.Get("Range") == "bytes=4-":
				_, _ = io.WriteString(w, resumed) // the client notices a broken connection
			default:
				w.Header().Set("Content-Length", "10")
				_, _ = io.WriteString(w, data[:4]) // likewise
			}
		}), keys, 1).Objects()
		var got strings.Builder
		if err := s.Get(t.Context(), "x", &got); (err == nil) != complete || complete && got.String() != data {
			t.Errorf("resumed with %q: %q, %v", resumed, &got, err)
		}
	}
}

// A proxy whose server is away may respond with a 404 of its own.
func TestObjects_OnlyTheServerReportsAMissingObject(t *testing.T) {
	m := s3server.StartMemory(t)
	s := open(t, behind(t, m, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("location") {
			m.ServeHTTP(w, r)
		} else {
			http.NotFound(w, r)
		}
	}), keys, 1).Objects()
	if err := s.Get(t.Context(), "a/1", io.Discard); err == nil || errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Get: %v", err)
	}
	if found, err := s.List(t.Context(), "a/", ""); err == nil {
		t.Errorf("List: %v", found)
	}
}

func TestObjects_CanceledUploadLeavesAHungServer(t *testing.T) {
	t.Parallel()
	m, aborts := s3server.StartMemory(t), make(chan context.Context, attempts)
	s := open(t, behind(t, m, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodDelete {
			aborts <- r.Context()
			<-t.Context().Done()
			return
		}
		m.ServeHTTP(w, r)
	}), keys, 1).Objects()
	ctx, cancel := context.WithCancel(t.Context())
	err := s.Put(ctx, "a/1", objects.ReaderFunc(func([]byte) (int, error) { cancel(); return 0, ctx.Err() }), 1)
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	abort := <-aborts
	if _, err := s.List(t.Context(), "a/", ""); err != nil || abort.Err() != nil {
		t.Errorf("Put has waited until the library gave up: %v", err)
	}
}
