// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"sync/atomic"
	"time"
)

// Options configures a restore.
type Options struct {
	// File is a snapshot of etcd or cleat, a chain of continuous backups, or a directory of
	// these. Of a directory, the backup with the highest revision is restored, and of several
	// clusters that of the replaced member. All may be in a bucket, as s3://BUCKET/PREFIX. "-"
	// is standard input.
	File          string
	SkipHashCheck bool      // accept a file without a checksum, such as a copy of etcd's database
	Progress      *Progress // may be nil

	// The new cluster begins far above all earlier revisions, which are compacted. BumpRevision
	// chooses the distance from the snapshot's revision. If it is zero, KeepHistory keeps both the
	// revision and the history.
	BumpRevision int64
	KeepHistory  bool

	// AtRevision or AtTime selects an earlier moment than the latest.
	AtRevision int64
	AtTime     time.Time

	Identity []byte // the content of the age identity file that decrypts the backup

	// ClusterKey is the content of the cluster.key that decrypts the CA in the
	// snapshot. If it is nil, the keys of this machine's old members are tried. If none
	// fits, the new cluster creates a new CA.
	ClusterKey []byte

	// Confirm is asked before the data of an old member moves to kept/. If it is nil, a
	// directory with data is refused.
	Confirm func(question string) bool
}

// Progress counts the bytes read. Total is 0 until the size of the file is known,
// which is read several times.
type Progress struct{ Done, Total atomic.Int64 }

// Result describes the restored cluster.
type Result struct {
	File            string // the snapshot
	DatedLater      string // a backup that was passed over although its name has a later time
	Voters          int    // in the snapshot, or of the old member's cluster if that has more
	Cluster, Member uint64 // IDs of the new cluster and of its only member
	Revision        int64
	Changes, Leases int
	Users, Roles    int

	SourceRevision int64     // before the bump
	SourceTime     time.Time // of that revision; zero if it is unknown, or a whole snapshot was restored
	Warnings       []string

	CAKept             bool     // the cluster continues the CA of the snapshot
	CertificateHolders []string // names with a valid certificate of the snapshot's CA
	AddedRevocations   int      // from other histories and the replaced directory
}
