// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/s3server"
)

// mockCloud clears AWS's variables, and replaces the metadata service by a mock on loopback,
// whose keys have the session token "instance". It returns the URL and the count of requests.
func mockCloud(t *testing.T) (string, *atomic.Int64) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	requests := new(atomic.Int64)
	mock := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		switch {
		case r.Method == http.MethodPut:
			fmt.Fprint(w, "v2")
		case r.Header.Get("X-aws-ec2-metadata-token") != "v2" && r.Header.Get("Authorization") != "pod":
			w.WriteHeader(http.StatusUnauthorized)
		case strings.HasSuffix(r.URL.Path, "/"):
			fmt.Fprint(w, "role")
		default:
			fmt.Fprintf(w, `{"Code": "Success", "AccessKeyId": %q, "SecretAccessKey": "s", "Token": "instance", "Expiration": "2999-01-01T00:00:00Z"}`, s3server.ID)
		}
	}))
	t.Cleanup(mock.Close)
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", mock.URL+"/")
	return mock.URL, requests
}

func writeToken(t *testing.T, path, token string) string {
	t.Helper()
	if err := os.WriteFile(path, []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func openWith(s s3server.Server, credentials string) (*Bucket, error) {
	return New(Server{Endpoint: s.URL, CAFile: s.CAFile, Credentials: credentials}, Location{Bucket: s3server.Bucket}, 1)
}

func TestWebIdentity_RenewsKeysWithTheCurrentToken(t *testing.T) {
	_, metadata := mockCloud(t)
	m, file := s3server.StartMemory(t), filepath.Join(t.TempDir(), "token")
	t.Setenv(webTokenVariable, file)
	t.Setenv("AWS_ROLE_ARN", "arn:role")
	b, err := openWith(behind(t, m, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			m.ServeHTTP(w, r)
			return
		}
		token, expiry := r.FormValue("WebIdentityToken"), time.Now().Add(24*time.Hour)
		if token == "brief" {
			expiry = time.Now().Add(-time.Hour)
		}
		if token == "foreign" || r.FormValue("RoleArn") != "arn:role" {
			http.Error(w, "<Error><Code>AccessDenied</Code><Message>not trusted</Message></Error>", http.StatusForbidden)
			return
		}
		fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>%s</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>%s</SessionToken><Expiration>%s</Expiration>
</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, s3server.ID, token, expiry.Format(time.RFC3339))
	}), "web-identity")
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Objects().Get(t.Context(), "x", io.Discard); err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), file) {
		t.Errorf("without the token file: %v", err)
	}
	for _, step := range []struct{ token, valid, want string }{
		{"foreign", "foreign", "not trusted: check AWS_ROLE_ARN"},
		{"brief", "brief", ""},
		{"second", "second", ""}, // the keys have expired
		{"third", "second", ""},  // they are cached
		{"third", "third", "the next attempt gets new keys"},
		{"third", "third", ""},
	} {
		writeToken(t, file, step.token)
		m.SetSession(step.valid)
		err := b.Objects().Put(t.Context(), "x", bytes.NewReader(nil), 0)
		if (err == nil) != (step.want == "") || err != nil && !strings.Contains(err.Error(), step.want) {
			t.Errorf("%+v: %v", step, err)
		}
	}
	if metadata.Load() > 0 {
		t.Error("it has contacted the metadata service")
	}
}

// recorder is a transport that connects to nothing.
type recorder struct{ host string }

func (r *recorder) RoundTrip(request *http.Request) (*http.Response, error) {
	r.host = request.URL.Host
	return nil, errors.New("recorded")
}

func TestWebIdentity_SendsTheTokenOnlyToItsSTS(t *testing.T) {
	mockCloud(t)
	t.Setenv(webTokenVariable, writeToken(t, filepath.Join(t.TempDir(), "token"), "token"))
	for _, c := range []struct{ host, region, variable, want string }{
		{"s3.amazonaws.com", "", "", "sts.amazonaws.com"},
		{"s3.cn-north-1.amazonaws.com.cn", "cn-north-1", "", "sts.cn-north-1.amazonaws.com.cn"},
		{"s3.amazonaws.com", "", "https://sts.example.org", "sts.example.org"},
		{"s3.example.org:9000", "here", "", "s3.example.org:9000"},
		{"s3.example.org:9000", "", "https://sts.example.org", "sts.example.org"},
	} {
		t.Setenv("AWS_ENDPOINT_URL_STS", c.variable)
		var sent recorder
		k, err := newTemporaryKeys(Server{Region: c.region, Credentials: "web-identity"}, &url.URL{Scheme: "https", Host: c.host}, &sent)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := k.RetrieveWithCredContext(nil); err == nil || sent.host != c.want {
			t.Errorf("%+v: %s, %v", c, sent.host, err)
		}
	}
}

func TestInstanceRole_OfAMachineOrAPod(t *testing.T) {
	for _, pod := range []bool{false, true} {
		mock, _ := mockCloud(t)
		if pod {
			t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", mock+"/v1/credentials")
			t.Setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", writeToken(t, filepath.Join(t.TempDir(), "token"), "pod"))
		}
		m := s3server.StartMemory(t)
		m.SetSession("instance")
		b, err := openWith(m.Server, "instance-role")
		if err == nil {
			_, err = b.List(t.Context())
		}
		if err != nil {
			t.Errorf("in a pod: %t: %v", pod, err)
		}
	}
}

func TestCredentials_NeverFallBack(t *testing.T) {
	mock, metadata := mockCloud(t)
	for _, c := range []struct{ credentials, tokenFile, want string }{
		{"", "", "no keys"},
		{"keys", "/token", "no keys"},
		{"web-identity", "", "needs a token"},
		{"instance-role", "/token", "use web-identity"},
		{"iam", "", "none of"},
	} {
		t.Setenv(webTokenVariable, c.tokenFile)
		if _, err := openWith(s3server.Server{URL: mock}, c.credentials); err == nil || !strings.Contains(err.Error(), c.want) || metadata.Load() > 0 {
			t.Errorf("%+v: %v, %d requests", c, err, metadata.Load())
		}
	}
}
