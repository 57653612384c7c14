// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"bytes"
	"encoding/pem"
	"io"
	"io/fs"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/cleatd/cleat/test/support/s3server"
)

// Parts of the names of a chain's objects.
const (
	baseName  = ".base."
	pieceName = ".piece."
)

// bucket is a proxy in front of an S3 server. It counts requests, interrupts uploads, and
// fails the test if a request reveals a marker.
type bucket struct {
	t      *testing.T
	flags  []string      // of cleatd
	client *minio.Client // bypasses the proxy
	proxy  httputil.ReverseProxy

	mu       sync.Mutex
	requests map[string]int // under mu; by kind
	cutting  string         // under mu; uploads with it in their name are interrupted
	cuts     int            // under mu
}

func startBucket(t *testing.T) *bucket {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	server, err := url.Parse(s3server.Start(t).URL)
	check(t, err)
	b := &bucket{t: t, requests: map[string]int{}}
	front := httptest.NewUnstartedServer(b)
	front.Config.ErrorLog = log.New(io.Discard, "", 0) // killed members break handshakes
	front.StartTLS()
	t.Cleanup(front.Close)
	transport := front.Client().Transport // all servers of httptest have the same certificate
	b.proxy = httputil.ReverseProxy{
		Transport: transport, ErrorLog: front.Config.ErrorLog,
		Rewrite:      func(r *httputil.ProxyRequest) { r.Out.URL.Scheme, r.Out.URL.Host = server.Scheme, server.Host },
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	}
	ca := filepath.Join(t.TempDir(), "ca.pem")
	check(t, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}), 0o600))
	b.flags = []string{"--backup-s3-endpoint=" + front.URL, "--backup-s3-ca-file=" + ca}
	b.client, err = minio.New(server.Host, &minio.Options{
		Creds: credentials.NewStaticV4(s3server.ID, s3server.Secret, ""), Secure: server.Scheme == "https", Transport: transport,
	})
	check(t, err)
	return b
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // the member was killed
	}
	refuseMarkers(b.t, r.Method+" "+r.URL.String(), body)
	kind := r.Method
	if r.URL.Query().Has("list-type") {
		kind = "LIST"
	}
	b.mu.Lock()
	b.requests[kind]++
	cut := r.Method == http.MethodPut && b.cutting != "" && strings.Contains(r.URL.Path, b.cutting)
	if cut {
		b.cuts++
	}
	b.mu.Unlock()
	r.Body = io.NopCloser(bytes.NewReader(body))
	if cut {
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body[:len(body)/2]), iotest.ErrReader(io.ErrUnexpectedEOF)))
	}
	b.proxy.ServeHTTP(w, r)
}

// interrupt breaks the uploads with a text in their name halfway, or none if it is empty.
func (b *bucket) interrupt(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cutting, b.cuts = name, 0
}

func (b *bucket) hasInterrupted() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.cuts > 0
}

// takeRequests returns the counts since its last call.
func (b *bucket) takeRequests() map[string]int {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer clear(b.requests)
	return maps.Clone(b.requests)
}

// objects returns the contents below a prefix, by name.
func (b *bucket) objects(prefix string) map[string][]byte {
	all := map[string][]byte{}
	for each := range b.client.ListObjectsIter(b.t.Context(), s3server.Bucket, minio.ListObjectsOptions{Prefix: prefix}) {
		check(b.t, each.Err)
		if strings.HasSuffix(each.Key, "/") {
			maps.Copy(all, b.objects(each.Key))
			continue
		}
		object, err := b.client.GetObject(b.t.Context(), s3server.Bucket, each.Key, minio.GetObjectOptions{})
		check(b.t, err)
		all[each.Key], err = io.ReadAll(object)
		check(b.t, err)
		check(b.t, object.Close())
	}
	return all
}

// checkEncrypted fails unless the markers are in the objects, and only decryption shows them.
func (b *bucket) checkEncrypted(identity *age.X25519Identity, identityFile string) {
	var plain []byte
	objects := b.objects("")
	for name, content := range objects {
		refuseMarkers(b.t, name, content)
		if len(content) > 0 {
			plain = append(plain, decompressed(decrypt(b.t, name, content, identity, identityFile))...)
		}
	}
	for _, marker := range markers {
		if !bytes.Contains(plain, []byte(marker)) {
			b.t.Errorf("the %d decrypted objects lack %q", len(objects), marker)
		}
	}
}

// decrypt uses the age command if it is installed.
func decrypt(t *testing.T, name string, content []byte, identity *age.X25519Identity, identityFile string) (plain []byte) {
	_, err := exec.LookPath("age")
	if err == nil {
		command := exec.CommandContext(t.Context(), "age", "-d", "-i", identityFile)
		command.Stdin, command.Stderr = bytes.NewReader(content), t.Output()
		plain, err = command.Output()
	} else {
		var r io.Reader
		r, err = age.Decrypt(bytes.NewReader(content), identity)
		if err == nil {
			plain, err = io.ReadAll(r)
		}
	}
	if err != nil {
		t.Errorf("decrypt %s: %v", name, err)
	}
	return plain
}

// decompressed returns as much as zstd can decode.
func decompressed(content []byte) []byte {
	r, _ := zstd.NewReader(bytes.NewReader(content), zstd.WithDecoderConcurrency(1)) // the option is valid
	defer r.Close()
	plain, _ := io.ReadAll(r)
	return plain
}

// These are in every key, in every value, and the name of a user.
const keyMarker, valueMarker, userMarker = "secret-key/", "secret-value", "secret-user"

var markers = []string{keyMarker, valueMarker, userMarker}

func refuseMarkers(t *testing.T, name string, content []byte) {
	all := bytes.Join([][]byte{[]byte(name), content, decompressed(content)}, nil)
	for _, marker := range markers {
		if bytes.Contains(all, []byte(marker)) {
			t.Errorf("%s reveals %q", name, marker)
		}
	}
}

// refuseMarkersBelow skips the files that a running server deletes meanwhile.
func refuseMarkersBelow(t *testing.T, dir string) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		content, _ := os.ReadFile(path) // a directory has only its name
		refuseMarkers(t, path, content)
		return nil
	})
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
