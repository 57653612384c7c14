// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/test/support/s3server"
)

func never() error { return nil }

var noon = time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)

var keys = Keys{id: s3server.ID, secret: s3server.Secret}

func open(t *testing.T, s s3server.Server, keys Keys, cluster uint64) *Bucket {
	t.Helper()
	b, err := New(Server{Endpoint: s.URL, CAFile: s.CAFile, Keys: keys}, Location{s3server.Bucket, "some/where"}, cluster)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// randomSnapshot has several parts.
func randomSnapshot() []byte {
	data := make([]byte, 10<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // never fails
	return data
}

func TestBucket_SavesWhatADirWould(t *testing.T) {
	s := s3server.Start(t)
	b, data := open(t, s, keys, 0xab), randomSnapshot()
	if all, err := b.List(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("at first it has %v, %v", all, err)
	}
	blocks := 0
	saved, err := b.Save(t.Context(), archive.Backup{Time: noon, Revision: 7}, bytes.NewReader(data), func() error { blocks++; return nil })
	if err != nil || saved.Name() != "cleat-00000000000000ab-20261220T120000Z-r7.db" || !file.HasChecksum(saved.Size) {
		t.Fatalf("%+v, %v", saved, err)
	}
	if want := 2 * len(data) / archive.BlockSize; blocks < want || blocks > want+2 {
		t.Errorf("it paused %d times, want %d", blocks, want)
	}
	if all, err := b.List(t.Context()); err != nil || len(all) != 1 || all[0] != saved {
		t.Errorf("%+v, %v, want %+v", all, err, saved)
	}
	if all, err := open(t, s, keys, 0xac).List(t.Context()); err != nil || len(all) != 0 {
		t.Errorf("another cluster has %+v, %v", all, err)
	}

	dir := archive.Folder{Path: t.TempDir(), Cluster: 0xab}
	if _, err := dir.Save(t.Context(), saved, bytes.NewReader(data), never); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(content(t, b, saved), content(t, dir, saved)) {
		t.Error("the file differs from that in a folder")
	}
	if err := b.Remove(t.Context(), saved); err != nil {
		t.Error(err)
	}
	if all, err := b.List(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("in the end it has %v, %v", all, err)
	}
}

func TestBucket_PruneKeepsALaterBackupOfTheSameName(t *testing.T) {
	b := open(t, s3server.Start(t), keys, 1)
	save := func(at time.Time, fill byte) archive.Backup {
		saved, err := b.Save(t.Context(), archive.Backup{Time: at, Revision: 2}, bytes.NewReader(bytes.Repeat([]byte{fill}, 4096)), never)
		if err != nil {
			t.Fatal(err)
		}
		return saved
	}
	first := save(noon, 1)
	before, err := b.List(t.Context())
	if err := errors.Join(err, b.Remove(t.Context(), first)); err != nil {
		t.Fatal(err)
	}
	save(noon, 2)
	if deleted, err := archive.PruneAfter(t.Context(), b, archive.Keep{Hourly: 1}, before, save(noon.Add(time.Minute), 1)); deleted != 0 || err != nil {
		t.Errorf("deleted %d, %v", deleted, err)
	}
	err = b.Remove(t.Context(), first) // as a member that has stalled since its listing
	if all, listErr := b.List(t.Context()); err != nil || len(all) != 2 {
		t.Errorf("after %v the bucket has %v, %v", err, all, listErr)
	}
}

// While one member's mark is delayed, another saves under the same name.
func TestBucket_DelayedMarkKeepsABackupOfTheSameName(t *testing.T) {
	for name, c := range map[string]struct {
		refused string // the method that fails after the mark
		backups int
	}{
		"the upload succeeds":    {"", 2},
		"the upload fails":       {http.MethodPost, 1},
		"the listing fails":      {http.MethodGet, 1},
		"the keys cannot delete": {http.MethodDelete, 2},
	} {
		t.Run(name, func(t *testing.T) {
			m := s3server.StartMemory(t)
			b := open(t, m.Server, keys, 1)
			var overtaken atomic.Bool
			overtake := sync.OnceValues(func() (archive.Backup, error) {
				overtaken.Store(true)
				return b.Save(t.Context(), archive.Backup{Time: noon}, strings.NewReader("good"), never)
			})
			front := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if overtaken.Load() && r.Method == c.refused {
					w.WriteHeader(http.StatusForbidden)
					return
				}
				if r.Method == http.MethodPut {
					_, _ = overtake() // checked below
				}
				m.ServeHTTP(w, r)
			}))
			defer front.Close()
			slow := open(t, s3server.Server{URL: front.URL, CAFile: m.CAFile}, keys, 1)
			_, slowErr := slow.Save(t.Context(), archive.Backup{Time: noon}, strings.NewReader("stale"), never)
			good, err := overtake()
			all, listErr := b.List(t.Context())
			if err := errors.Join(err, listErr); err != nil || len(all) != c.backups || all[0] != good {
				t.Errorf("after %v the bucket has %v, %v", slowErr, m.Keys(), err)
			}
		})
	}
}

func content(t *testing.T, s archive.Store, b archive.Backup) []byte {
	t.Helper()
	f, err := s.Open(t.Context(), b, t.TempDir(), never)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.NewSectionReader(f, 0, b.Size+1))
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// proxy forwards connections to a server. The first breaks after some bytes, in the given
// direction, and those that follow as long as it is down.
type proxy struct {
	breaks atomic.Int64 // connections that will break
	broken atomic.Int64
}

func (p *proxy) start(t *testing.T, s *s3server.Server, upload bool, after int64) {
	t.Helper()
	target, err := url.Parse(s.URL)
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	s.URL = target.Scheme + "://" + listener.Addr().String()
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return // the test has ended
			}
			server, err := net.Dial("tcp", target.Host)
			if err != nil {
				_ = client.Close()
				continue
			}
			to, from := server, client
			if !upload {
				to, from = client, server
			}
			go func() {
				_, _ = io.CopyN(to, from, after)
				if p.breaks.Add(-1) >= 0 {
					p.broken.Add(1)
				} else {
					_, _ = io.Copy(to, from)
				}
				_, _ = client.Close(), server.Close()
			}()
			go func() {
				_, _ = io.Copy(from, to)
				_, _ = client.Close(), server.Close()
			}()
		}
	}()
}

func TestBucket_GoesOnAfterBrokenConnections(t *testing.T) {
	for direction, upload := range map[string]bool{"upload": true, "download": false} {
		t.Run(direction, func(t *testing.T) {
			s, p, data := s3server.Start(t), new(proxy), randomSnapshot()
			p.breaks.Store(2)
			p.start(t, &s, upload, 3<<20)
			b := open(t, s, keys, 1)
			saved, err := b.Save(t.Context(), archive.Backup{Time: noon}, bytes.NewReader(data), never)
			if err != nil || p.broken.Load() != 2 {
				t.Fatalf("after %d broken connections: %v", p.broken.Load(), err)
			}
			if got := content(t, b, saved); !bytes.Equal(got[:len(data)], data) {
				t.Error("the backup differs from the snapshot")
			}
		})
	}
}

// Whatever ends a backup, the bucket has no part of it, and the older one stays.
func TestBucket_KeepsNoPartOfABackup(t *testing.T) {
	stopped := errors.New("stopped")
	data := randomSnapshot()
	for name, c := range map[string]struct {
		begin func(*s3server.Memory, *proxy)
		pause func(block int) error
		want  string
	}{
		"stopped":                {pause: func(block int) error { return map[bool]error{block > 50: stopped}[true] }, want: "stopped"},
		"stopped while it reads": {pause: func(block int) error { return map[bool]error{block > 100: stopped}[true] }, want: "stopped"},
		"a full bucket": {begin: func(m *s3server.Memory, _ *proxy) { m.SetQuota(9 << 20) },
			want: "The quota is exceeded. (XMinioAdminBucketQuotaExceeded): free space there, or keep fewer backups with backup-keep"},
		"a server that changes data": {begin: func(m *s3server.Memory, _ *proxy) { m.Corrupt() }, want: "returns other data than was sent"},
		"connections that break":     {begin: func(_ *s3server.Memory, p *proxy) { p.breaks.Store(attempts) }, want: "s3://backups/some/where: "},
	} {
		t.Run(name, func(t *testing.T) {
			m, p := s3server.StartMemory(t), new(proxy)
			s := m.Server
			p.start(t, &s, true, 3<<20)
			b := open(t, s, keys, 1)
			old, err := b.Save(t.Context(), archive.Backup{Time: noon.Add(-time.Hour)}, strings.NewReader("old"), never)
			if err != nil {
				t.Fatal(err)
			}
			if c.begin != nil {
				c.begin(m, p)
			}
			block := 0
			_, err = b.Save(t.Context(), archive.Backup{Time: noon}, bytes.NewReader(data), func() error {
				block++
				if c.pause != nil {
					return c.pause(block)
				}
				return nil
			})
			if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), s3server.Secret) {
				t.Errorf("the error is %v, want %q", err, c.want)
			}
			if left := strings.Join(m.Keys(), " "); left != "some/where/"+old.Name() {
				t.Errorf("the bucket has %s", left)
			}
		})
	}
}

// After a crash, the mark stays beside the backup.
func TestBucket_IgnoresAndCleansWhatACrashHasLeft(t *testing.T) {
	m := s3server.StartMemory(t)
	b := open(t, m.Server, keys, 1)
	for revision, age := range []time.Duration{time.Minute, 25 * time.Hour} {
		key := b.at.key(archive.Backup{Cluster: 1, Time: noon, Revision: int64(revision)}.Name())
		m.Put(key, []byte("not verified"), age)
		m.Put(key+mark, nil, age)
	}
	if all, err := b.List(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("it lists %v, %v", all, err)
	}
	if _, err := b.Save(t.Context(), archive.Backup{Time: noon, Revision: 2}, strings.NewReader("new"), never); err != nil {
		t.Fatal(err)
	}
	left := strings.Join(m.Keys(), " ")
	if strings.Contains(left, "-r1.db") || !strings.Contains(left, "-r0.db.part") { // another member may work on it
		t.Errorf("the bucket has %s", left)
	}
}

func TestBucket_SaysWhatToDo(t *testing.T) {
	s := s3server.Start(t)
	expired := keys
	expired.token = "a-token-of-yesterday"
	for name, c := range map[string]struct {
		keys   Keys
		bucket string
		ca     string
		want   string
	}{
		"wrong keys":       {Keys{id: "other", secret: s3server.Secret}, s3server.Bucket, s.CAFile, "(InvalidAccessKeyId): correct the keys"},
		"an expired token": {expired, s3server.Bucket, s.CAFile, "use keys that last"},
		"no bucket":        {keys, "missing", s.CAFile, "create the bucket, or correct its name in backup-to"},
		"no CA":            {keys, s3server.Bucket, "", "set backup-s3-ca-file to the certificate of its CA"},
	} {
		if name == "no CA" && s.CAFile == "" {
			continue // the server has no TLS
		}
		b, err := New(Server{Endpoint: s.URL, CAFile: c.ca, Keys: c.keys}, Location{Bucket: c.bucket}, 1)
		if err != nil {
			t.Fatal(err)
		}
		_, listing := b.List(t.Context())
		_, saving := b.Save(t.Context(), archive.Backup{}, strings.NewReader(""), never)
		for _, err := range []error{listing, saving} {
			if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), c.keys.secret) || c.keys.token != "" && strings.Contains(err.Error(), c.keys.token) {
				t.Errorf("%s: %v, want %q", name, err, c.want)
			}
		}
	}
}

// Two members of an idle cluster choose the same name if they save in the same second.
func TestBucket_FailedUploadKeepsABackupOfTheSameName(t *testing.T) {
	for _, meanwhile := range []bool{false, true} {
		b := open(t, s3server.StartMemory(t).Server, keys, 1)
		var good archive.Backup
		saveGood := func() (err error) {
			good, err = b.Save(t.Context(), archive.Backup{Time: noon}, strings.NewReader("good"), never)
			return err
		}
		if !meanwhile {
			if err := saveGood(); err != nil {
				t.Fatal(err)
			}
		}
		_, err := b.Save(t.Context(), archive.Backup{Time: noon}, bytes.NewReader(make([]byte, archive.BlockSize)), func() error {
			if meanwhile { // as if the other member had listed the bucket before this one's mark
				return errors.Join(b.Objects().Remove(t.Context(), archive.Backup{Cluster: 1, Time: noon}.Name()+mark), saveGood(), errStalled)
			}
			return errStalled
		})
		if all, listErr := b.List(t.Context()); err == nil || listErr != nil || len(all) != 1 || all[0] != good {
			t.Errorf("meanwhile %t: after %v the bucket has %v, %v", meanwhile, err, all, listErr)
		}
	}
}

func TestBucket_RemembersDivergedBackups(t *testing.T) {
	b := open(t, s3server.StartMemory(t).Server, keys, 1)
	saved, err := b.Save(t.Context(), archive.Backup{Time: noon}, strings.NewReader(""), never)
	if err := errors.Join(err, b.MarkDiverged(t.Context(), saved)); err != nil {
		t.Fatal(err)
	}
	if all, err := b.List(t.Context()); err != nil || len(all) != 1 || !all[0].Diverged {
		t.Errorf("the bucket has %v, %v", all, err)
	}
}
