// SPDX-License-Identifier: Apache-2.0

// Package s3server is a small S3 server for tests: one bucket in memory, served over TLS,
// with what the backups of cleat use. It knows the key of a request by its name and checks
// no signature. Like a bucket with Object Lock, it refuses uploads without a checksum,
// and like S3, those without Content-Length.
// The same tests run against a real server: see [Server].
package s3server

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"encoding/pem"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// The bucket, and the keys that may use it.
const (
	Bucket = "backups"
	ID     = "cleat-id"
	Secret = "cleat-secret-of-forty-letters-or-so"
)

// Memory is a running server.
type Memory struct {
	Server

	mu      sync.Mutex
	objects map[string]object            // under mu
	uploads map[string]map[string][]byte // under mu; parts by number, by upload ID
	begun   map[string]time.Time         // under mu; by upload ID
	quota   int                          // under mu; 0: none
	session string                       // under mu
	corrupt bool                         // under mu
	denied  []string                     // under mu; methods
}

type object struct {
	data []byte
	made time.Time
}

// StartMemory runs a server until the test ends.
func StartMemory(t testing.TB) *Memory {
	t.Helper()
	m := &Memory{objects: map[string]object{}, uploads: map[string]map[string][]byte{}, begun: map[string]time.Time{}}
	s := httptest.NewTLSServer(m)
	t.Cleanup(s.Close)
	m.Server = Server{URL: s.URL, CAFile: filepath.Join(t.TempDir(), "ca.pem")}
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	if err := os.WriteFile(m.CAFile, ca, 0o600); err != nil {
		t.Fatal(err)
	}
	return m
}

// SetQuota limits the bytes in the bucket.
func (m *Memory) SetQuota(bytes int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.quota = bytes
}

// SetSession sets the only session token that is valid. At first, requests must have none.
func (m *Memory) SetSession(token string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.session = token
}

// Corrupt flips a bit in what the server returns from now on.
func (m *Memory) Corrupt() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.corrupt = true
}

// Deny refuses these HTTP methods for objects from now on, and permits all others. Uploads
// can still be aborted.
func (m *Memory) Deny(methods ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.denied = methods
}

// Put adds an object of some age.
func (m *Memory) Put(key string, data []byte, age time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.objects[key] = object{data, time.Now().Add(-age)}
}

// Begin adds an incomplete upload of some age.
func (m *Memory) Begin(key string, age time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.uploads[key], m.begun[key] = map[string][]byte{}, time.Now().Add(-age)
}

// Keys returns the names of all objects, and of incomplete uploads with a plus sign.
func (m *Memory) Keys() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	names := slices.Collect(maps.Keys(m.objects))
	for id := range m.uploads {
		names = append(names, "+"+id)
	}
	slices.Sort(names)
	return names
}

func (m *Memory) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // the connection is broken
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	bucket, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	switch {
	case !strings.Contains(r.Header.Get("Authorization"), "Credential="+ID+"/"):
		fail(w, http.StatusForbidden, "InvalidAccessKeyId", "The key does not exist.")
	case r.Header.Get("X-Amz-Security-Token") != m.session:
		fail(w, http.StatusBadRequest, "ExpiredToken", "The token has expired.")
	case bucket != Bucket:
		fail(w, http.StatusNotFound, "NoSuchBucket", "The bucket does not exist.")
	case key == "":
		m.list(w, r)
	case slices.Contains(m.denied, r.Method) && !r.URL.Query().Has("uploadId"):
		fail(w, http.StatusForbidden, "AccessDenied", "Access Denied.")
	case (r.Method == http.MethodPut || r.Method == http.MethodPost) && r.Header.Get("Content-Length") == "":
		fail(w, http.StatusLengthRequired, "MissingContentLength", "You must provide the Content-Length HTTP header.")
	case r.Method == http.MethodPut && r.Header.Get("Content-MD5") != contentMD5(body):
		fail(w, http.StatusBadRequest, "InvalidRequest", "Content-MD5 is missing or wrong.")
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		m.read(w, r, key)
	default:
		m.write(w, r, key, body)
	}
}

func fail(w http.ResponseWriter, status int, code, text string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, text)
}

// list serves requests for the region, the objects and the incomplete uploads.
func (m *Memory) list(w http.ResponseWriter, r *http.Request) {
	type item struct {
		Key                     string
		UploadID                string `xml:"UploadId"`
		LastModified, Initiated time.Time
		ETag                    string
		Size                    int
	}
	var result struct {
		XMLName        xml.Name
		Contents       []item `xml:"Contents"`
		Upload         []item `xml:"Upload"`
		CommonPrefixes []struct{ Prefix string }
		IsTruncated    bool
	}
	prefix, query := r.URL.Query().Get("prefix"), r.URL.Query()
	switch {
	case query.Has("location"):
		result.XMLName.Local = "LocationConstraint"
	case query.Has("uploads"):
		result.XMLName.Local = "ListMultipartUploadsResult"
		for id := range m.uploads {
			if strings.HasPrefix(id, prefix) {
				result.Upload = append(result.Upload, item{Key: id, UploadID: id, Initiated: m.begun[id]})
			}
		}
	default:
		result.XMLName.Local = "ListBucketResult"
		for _, key := range slices.Sorted(maps.Keys(m.objects)) {
			name, inside := strings.CutPrefix(key, prefix)
			dir, _, nested := strings.Cut(name, "/")
			switch common := (struct{ Prefix string }{prefix + dir + "/"}); {
			case !inside || key <= query.Get("start-after"):
			case nested:
				result.CommonPrefixes = slices.Compact(append(result.CommonPrefixes, common))
			default:
				o := m.objects[key]
				result.Contents = append(result.Contents, item{Key: key, LastModified: o.made, ETag: etag(o.data), Size: len(o.data)})
			}
		}
	}
	_ = xml.NewEncoder(w).Encode(result) // the client notices a broken connection
}

func contentMD5(data []byte) string {
	sum := md5.Sum(data)
	return base64.StdEncoding.EncodeToString(sum[:])
}

func etag(data []byte) string { return fmt.Sprintf(`"%x"`, md5.Sum(data)) }

func (m *Memory) read(w http.ResponseWriter, r *http.Request, key string) {
	o, is := m.objects[key]
	if !is {
		fail(w, http.StatusNotFound, "NoSuchKey", "The object does not exist.")
		return
	}
	data := o.data
	if m.corrupt && len(data) > 0 {
		data = bytes.Clone(data)
		data[0] ^= 1
	}
	w.Header().Set("ETag", etag(o.data))
	http.ServeContent(w, r, "", o.made, bytes.NewReader(data))
}

// write stores and deletes objects and the parts of uploads. An upload has the name of its
// object as its ID.
func (m *Memory) write(w http.ResponseWriter, r *http.Request, key string, body []byte) {
	query := r.URL.Query()
	id := query.Get("uploadId")
	parts, uploading := m.uploads[id]
	switch {
	case id != "" && !uploading:
		fail(w, http.StatusNotFound, "NoSuchUpload", "The upload does not exist.")
	case r.Method == http.MethodDelete && id != "":
		delete(m.uploads, id)
		w.WriteHeader(http.StatusNoContent)
	case r.Method == http.MethodDelete:
		delete(m.objects, key)
		w.WriteHeader(http.StatusNoContent)
	case m.quota > 0 && m.size()+len(body) > m.quota:
		fail(w, http.StatusBadRequest, "XMinioAdminBucketQuotaExceeded", "The quota is exceeded.")
	case r.Method == http.MethodPut && id != "":
		parts[fmt.Sprintf("%05s", query.Get("partNumber"))] = body
		w.Header().Set("ETag", etag(body))
	case r.Method == http.MethodPut:
		m.objects[key] = object{body, time.Now()}
		w.Header().Set("ETag", etag(body))
	case query.Has("uploads"):
		m.uploads[key], m.begun[key] = map[string][]byte{}, time.Now()
		fmt.Fprintf(w, "<InitiateMultipartUploadResult><UploadId>%s</UploadId></InitiateMultipartUploadResult>", key)
	default:
		var all []byte
		for _, number := range slices.Sorted(maps.Keys(parts)) {
			all = append(all, parts[number]...)
		}
		delete(m.uploads, id)
		m.objects[key] = object{all, time.Now()}
		fmt.Fprintf(w, "<CompleteMultipartUploadResult><Bucket>"+Bucket+"</Bucket><Key>%s</Key><ETag>%s</ETag></CompleteMultipartUploadResult>", key, etag(all))
	}
}

func (m *Memory) size() (total int) {
	for _, o := range m.objects {
		total += len(o.data)
	}
	for _, parts := range m.uploads {
		for _, part := range parts {
			total += len(part)
		}
	}
	return total
}
