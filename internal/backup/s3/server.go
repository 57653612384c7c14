// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	_ "golang.org/x/crypto/x509roots/fallback" // containers have no CA certificates of a system

	"github.com/cleatd/cleat/internal/backup/archive"
)

// Server says how to reach a bucket.
type Server struct {
	Endpoint string // URL; empty: Amazon's
	Region   string // empty: the server reports it
	CAFile   string // certificates in PEM; empty: the system's
	Keys     Keys
	// Addressing says where a request names the bucket: "path", "virtual-host", or "auto"
	// or empty to decide by the endpoint.
	Addressing string
	// Credentials is "web-identity" or "instance-role" for temporary keys, which AWS's
	// environment variables configure, and "keys" or empty for Keys.
	Credentials string
}

const amazon = "https://s3.amazonaws.com"

// attempts is how often a request is tried while it fails with a transient error, within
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
	static := s.Credentials == "" || s.Credentials == "keys"
	if static && s.Keys == (Keys{}) { // the library would connect without any
		return nil, ErrNoKeys
	}
	lookup, err := bucketLookup(s.Addressing, endpoint)
	if err != nil {
		return nil, fmt.Errorf("backup-s3-addressing: %w", err)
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
	keys := credentials.NewStaticV4(s.Keys.id, s.Keys.secret, s.Keys.token)
	b := &Bucket{at: at}
	b.snapshots = archive.NewStore(target{bucket: b}, cluster)
	if !static {
		provider, err := newTemporaryKeys(s, endpoint, transport)
		if err != nil {
			return nil, fmt.Errorf("backup-s3-credentials: %w", err)
		}
		keys = credentials.New(provider)
		b.temporary = keys
	}
	client, err := minio.NewCore(endpoint.Host, &minio.Options{
		Creds: keys, Secure: secure, Region: s.Region, Transport: transport, MaxRetries: attempts, BucketLookup: lookup,
	})
	if err != nil {
		return nil, fmt.Errorf("backup-s3-endpoint: %w", err)
	}
	keepRegionalEndpoint(client.Client, *endpoint, at.Bucket)
	b.client = *client
	return b, nil
}

// keepRegionalEndpoint makes the client dial a regional endpoint of Amazon as it was given. The library
// would replace it by the region's dual-stack name, which a private endpoint does not serve, and by that
// of us-east-1 if it does not know the region.
//
// Amazon's global endpoint still resolves to the bucket's region, and that of S3 Express to its zone.
func keepRegionalEndpoint(client *minio.Client, endpoint url.URL, bucket string) {
	if s3utils.GetRegionFromURL(endpoint) == "" {
		return
	}
	client.SetS3EnableDualstack(strings.Contains(endpoint.Host, "dualstack."))
	// Despite its name, this call only sets the host. The library refuses it for a bucket with a dot.
	if !strings.Contains(bucket, ".") && !s3utils.IsAmazonExpressRegionalEndpoint(endpoint) {
		client.SetS3TransferAccelerate(endpoint.Host)
	}
}

func bucketLookup(addressing string, endpoint *url.URL) (minio.BucketLookupType, error) {
	switch addressing {
	case "", "auto":
		return minio.BucketLookupAuto, nil
	case "path":
		return minio.BucketLookupPath, nil
	case "virtual-host":
		if net.ParseIP(endpoint.Hostname()) != nil {
			return 0, fmt.Errorf("virtual-host needs a host name in backup-s3-endpoint, not the address %s", endpoint.Hostname())
		}
		return minio.BucketLookupDNS, nil
	}
	return 0, fmt.Errorf("%q is none of auto, path and virtual-host", addressing)
}
