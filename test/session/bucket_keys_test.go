// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"testing"

	"github.com/cleatd/cleat/test/support/s3server"
)

func TestBucket_WrongKeysFailInitAndVerifyAndLeaveTheStatusUnknown(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "mistyped")
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	s := s3server.Start(t)
	flags := []string{plaintextBackups, "--continuous-backup-to=s3://" + s3server.Bucket + "/cleat", "--continuous-backup-every=1s", "--backup-s3-endpoint=" + s.URL}
	if s.CAFile != "" {
		flags = append(flags, "--backup-s3-ca-file="+s.CAFile)
	}
	m := chainMember{t: t, member: startWaiting(t, flags...)}
	m.expect("init", false, "cannot tell whether a cluster has left backups.*InvalidAccessKeyId")
	m.expect("init --force-new-cluster", true, "created")
	m.expect("backup verify", false, "InvalidAccessKeyId")
	m.expect("put foo bar", true, "OK")
	m.await("status", "what can be restored is unknown: [^\n]*InvalidAccessKeyId")
}
