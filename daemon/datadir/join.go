// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/hexid"
)

// A machine that joins a cluster stores its new identity beside the old one:
//
//	joining/member.json   the new member.json
//	joining/pki.joining/  the private key while the join request runs
//	joining/pki/          the certificates from the cluster, complete after a rename
//
// From that rename on the directory belongs to the new member. finishJoin moves
// the files to their places, at once or at the next start.
const joiningDir = "joining"

// JoinRecord tells how a member joined its cluster.
type JoinRecord struct {
	Address string `json:"address"` // of the member that admitted it
	Learner bool   `json:"learner,omitempty"`
}

func (d *Dir) joinPath(name string) string { return filepath.Join(d.path, joiningDir, name) }

// BeginJoin returns the directory for the certificates of a join.
func (d *Dir) BeginJoin() (pkiDir string, err error) {
	if err := os.MkdirAll(d.joinPath(""), 0o700); err != nil {
		return "", err
	}
	return d.joinPath("pki"), d.syncNames() // also of an earlier attempt, whose sync may have failed
}

// WriteJoinedMember prepares member.json for the time after the join.
func (d *Dir) WriteJoinedMember(clusterID, memberID uint64, raftLog, advertise string, joined JoinRecord) error {
	m := memberFile{
		Format: dirFormat, Cluster: hexid.Padded(clusterID), Member: hexid.Padded(memberID), RaftLog: raftLog,
		Joined: &joined, Advertise: advertise,
	}
	return m.write(d.joinPath(""))
}

// JoinPending reports whether a join is durable but not finished.
func (d *Dir) JoinPending() bool {
	for _, name := range []string{"member.json", "pki"} {
		if _, err := os.Stat(d.joinPath(name)); err != nil {
			return false
		}
	}
	return true
}

// finishJoin replaces the old member by the one that has joined, and moves the
// old data aside. It can be interrupted anywhere: the next call continues.
func (d *Dir) finishJoin() error {
	if !d.JoinPending() {
		return d.removeJoinLeftovers()
	}
	if err := d.moveAside(); err != nil {
		return err
	}
	// joining/pki is copied, not moved: until member.json has moved, both must exist
	// for JoinPending.
	for _, name := range []string{"pki", agentDir} {
		if err := os.RemoveAll(filepath.Join(d.path, name)); err != nil {
			return err
		}
	}
	if err := copyDir(d.joinPath("pki"), filepath.Join(d.path, "pki")); err != nil {
		return err
	}
	if err := durable.Rename(d.joinPath("member.json"), filepath.Join(d.path, "member.json")); err != nil {
		return err
	}
	if err := os.RemoveAll(d.joinPath("")); err != nil {
		return err
	}
	return durable.SyncDir(d.path)
}

// removeJoinLeftovers deletes what a finished join has left. It keeps the
// private key of an interrupted one, by which the cluster recognizes the
// machine.
func (d *Dir) removeJoinLeftovers() error {
	if _, err := os.Stat(d.joinPath("pki")); err != nil {
		return nil
	}
	return os.RemoveAll(d.joinPath(""))
}

// copyDir copies the files of a directory durably.
func copyDir(from, to string) error {
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	files, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	for _, f := range files {
		data, err := os.ReadFile(filepath.Join(from, f.Name()))
		if err != nil {
			return err
		}
		if err := durable.WriteFile(filepath.Join(to, f.Name()), data); err != nil {
			return err
		}
	}
	return durable.SyncDir(filepath.Dir(to))
}
