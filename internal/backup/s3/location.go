// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"errors"
	"fmt"
	"net/url"
	"path"
	"strings"
	"unicode"

	"github.com/minio/minio-go/v7/pkg/s3utils"
)

// Location is a bucket, or the objects in it whose names have a prefix.
type Location struct{ Bucket, Prefix string }

const scheme = "s3://"

// IsURL reports whether text names a bucket, and not a file.
func IsURL(text string) bool {
	return len(text) >= len(scheme) && strings.EqualFold(text[:len(scheme)], scheme)
}

var errKeysInURL = errors.New("keys do not belong into the URL; put them into /etc/credstore/cleatd.s3-keys")

// ParseURL reads s3://BUCKET/PREFIX. The prefix is optional.
func ParseURL(text string) (l Location, err error) {
	if !IsURL(text) {
		return l, fmt.Errorf("%q is not a URL such as s3://BUCKET/PREFIX", text)
	}
	l.Bucket, l.Prefix, _ = strings.Cut(text[len(scheme):], "/")
	l.Prefix = strings.Trim(l.Prefix, "/")
	if strings.Contains(l.Bucket, "@") { // the text may have a secret
		return Location{}, errKeysInURL
	}
	if s3utils.CheckValidBucketNameStrict(l.Bucket) != nil {
		return Location{}, fmt.Errorf("%q has no valid name of a bucket; "+
			"write s3://BUCKET/PREFIX, and the server's address in backup-s3-endpoint", text)
	}
	if l.Prefix != "" && path.Clean("/"+l.Prefix) != "/"+l.Prefix || strings.ContainsFunc(l.Prefix, unicode.IsControl) {
		return Location{}, fmt.Errorf("%q has an invalid prefix: empty parts, . and .. are not allowed", text)
	}
	return l, nil
}

// String returns the URL.
func (l Location) String() string { return strings.TrimSuffix(scheme+l.Bucket+"/"+l.Prefix, "/") }

// SplitFile returns the directory of a URL that names a file, which ends in .db or .db.age,
// and the file. The name is empty if the URL names a directory.
func (l Location) SplitFile() (directory Location, name string) {
	if !strings.HasSuffix(strings.TrimSuffix(l.Prefix, ".age"), ".db") {
		return l, ""
	}
	dir, name := path.Split(l.Prefix)
	return Location{l.Bucket, strings.TrimSuffix(dir, "/")}, name
}

func (l Location) key(name string) string { return strings.TrimPrefix(l.Prefix+"/"+name, "/") }

// CheckEndpoint refuses what is not the URL of a server. It accepts an empty text.
func CheckEndpoint(text string) error {
	if text == "" {
		return nil
	}
	_, err := parseEndpoint(text)
	return err
}

// IsPlain reports whether an endpoint is reached without encryption.
func IsPlain(endpoint string) bool {
	u, err := parseEndpoint(endpoint)
	return err == nil && u.Scheme == "http"
}

func parseEndpoint(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Hostname() == "":
		return nil, errors.New("it is not a URL such as https://s3.example.org:9000") // the text may have a password
	case u.User != nil:
		return nil, errKeysInURL
	case strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "":
		return nil, fmt.Errorf("%q has more than scheme, host and port; the bucket belongs into backup-to", text)
	}
	return u, nil
}
