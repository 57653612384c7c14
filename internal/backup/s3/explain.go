// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"
)

// The error codes with which servers reject credentials.
var (
	wrongKeys  = []string{"InvalidAccessKeyId", "SignatureDoesNotMatch", "InvalidSecurity"}
	wrongToken = []string{
		"ExpiredToken", "ExpiredTokenException", "InvalidToken", "InvalidTokenId", "TokenRefreshRequired",
	}
)

// advice is what to do about the errors of a server, by their codes.
var advice = []struct {
	codes []string
	text  string
}{
	{[]string{"NoSuchBucket"}, "create the bucket, or correct its name in backup-to or continuous-backup-to"},
	{wrongKeys, "correct the keys in /etc/credstore/cleatd.s3-keys, then restart cleatd"},
	{
		wrongToken,
		"the session token has expired or is wrong: " +
			"use keys that last, in /etc/credstore/cleatd.s3-keys, then restart cleatd",
	},
	{
		[]string{"AccessDenied", "AllAccessDisabled"},
		"permit these keys to list, read and write objects there, " +
			"and to get the bucket's location unless backup-s3-region is set",
	},
	{
		[]string{"SecondLevelDomainForbidden", "PathStyleDomainForbidden", "VirtualHostDomainRequired"},
		"set backup-s3-addressing to virtual-host",
	},
	{
		[]string{
			"XMinioAdminBucketQuotaExceeded", "QuotaExceeded", "XMinioStorageFull", "InsufficientStorage", "StorageFull",
		},
		"free space there, or keep fewer backups with backup-keep and continuous-backup-keep",
	},
	{[]string{"RequestTimeTooSkewed"}, "correct the clock of this machine"},
	{
		[]string{"AuthorizationHeaderMalformed", "InvalidRegion", "PermanentRedirect", "IllegalLocationConstraintException"},
		"set backup-s3-region to the region of the bucket",
	},
	{[]string{"NoSuchKey"}, "cleatctl backup list shows the backups that exist"},
}

// explain adds the place to an error, and what an administrator can do. It discards
// temporary keys that the server has refused, which would otherwise stay until they expire.
func (b *Bucket) explain(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if cause := context.Cause(ctx); cause != nil {
		return fmt.Errorf("%s: %w", b.at, cause)
	}
	if said, ok := errors.AsType[minio.ErrorResponse](err); ok {
		if b.temporary != nil && slices.Contains(slices.Concat(wrongKeys, wrongToken), said.Code) {
			b.temporary.Expire()
			return fmt.Errorf("%s: %w (%s): the next attempt gets new keys; "+
				"if it fails too, check that backup-s3-credentials fits this server", b.at, err, said.Code)
		}
		for _, known := range advice {
			full := said.StatusCode == http.StatusInsufficientStorage && slices.Contains(known.codes, "StorageFull")
			if slices.Contains(known.codes, said.Code) || full {
				return fmt.Errorf("%s: %w (%s): %s", b.at, err, said.Code, known.text)
			}
		}
		return fmt.Errorf("%s: %w (%s)", b.at, err, said.Code)
	}
	var unknown x509.UnknownAuthorityError
	var mismatch x509.HostnameError
	var lookup *net.DNSError
	switch {
	case errors.As(err, &unknown):
		return fmt.Errorf("%s: %w: set backup-s3-ca-file to the certificate of its CA", b.at, err)
	case errors.As(err, &mismatch) && strings.HasPrefix(mismatch.Host, b.at.Bucket+"."),
		errors.As(err, &lookup) && lookup.IsNotFound && strings.HasPrefix(lookup.Name, b.at.Bucket+"."):
		return fmt.Errorf("%s: %w: leave the bucket out of backup-s3-endpoint, or set backup-s3-addressing to path",
			b.at, err)
	case strings.Contains(err.Error(), "server gave HTTP response to HTTPS client"):
		return fmt.Errorf("%s: the server has no TLS: enable it there, or write http:// in backup-s3-endpoint", b.at)
	}
	return fmt.Errorf("%s: %w", b.at, err)
}
