// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"testing"

	"github.com/cleatd/cleat/internal/testsupport/s3server"
)

func TestBucket_WrongKeysFailVerifyAndLeaveTheStatusUnknown(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	s := s3server.Start(t)
	flags := []string{plaintextBackups, "--continuous-backup-to=s3://" + s3server.Bucket + "/cleat", "--continuous-backup-every=1s", "--backup-s3-endpoint=" + s.URL}
	if s.CAFile != "" {
		flags = append(flags, "--backup-s3-ca-file="+s.CAFile)
	}
	chainMember{t: t, member: startCleatd(t, flags...)}.expect("backup verify", true, "Ready: this member can write and read s3://")

	t.Setenv("AWS_ACCESS_KEY_ID", "mistyped")
	m := chainMember{t: t, member: startCleatd(t, flags...)}
	m.expect("backup verify", false, "InvalidAccessKeyId")
	m.expect("put foo bar", true, "OK")
	m.await("status", "what can be restored is unknown: [^\n]*InvalidAccessKeyId")
}
