// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/s3"
)

// OpenBucket returns the backups of a cluster, or of any if it is 0. It does not connect.
func OpenBucket(c *settings.Config, at s3.Location, cluster uint64) (*s3.Bucket, error) {
	server := s3.Server{
		Endpoint:    c.BackupS3Endpoint,
		Region:      c.BackupS3Region,
		Addressing:  c.BackupS3Addressing,
		CAFile:      c.BackupS3CAFile,
		Credentials: c.BackupS3Credentials,
	}
	if server.Credentials == "" || server.Credentials == "keys" {
		var err error
		server.Keys, err = credential.S3Keys()
		if err != nil {
			return nil, err
		}
	}
	return s3.New(server, at, cluster)
}
