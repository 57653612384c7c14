// SPDX-License-Identifier: Apache-2.0

// Package s3 keeps backups in a bucket of S3 or of a server that speaks its API.
//
//	PREFIX/cleat-….db           a backup; an encrypted one has .db.age here and below
//	PREFIX/cleat-….db.part      empty; the backup beside it is incomplete, or not verified
//	PREFIX/cleat-….db.verified  empty; cancels a .part that the keys may not delete
//	PREFIX/cleat-….db.diverged  empty; see [archive.Backup]
//
// The mark .part is there before the upload begins, and goes after the backup was read back and
// had the right checksum. A backup counts only without its mark, so a crash at any moment
// leaves none that is not complete. The next backup deletes what is a day old and still marked.
//
// The package asks the metadata service of a cloud for keys only if [Server.Credentials] is
// "instance-role". Package internal/backup/archive has the names and says what is kept; package
// daemon decides when to make a backup.
package s3
