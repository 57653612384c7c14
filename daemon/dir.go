// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/internal/durable"
)

// The data directory:
//
//	LOCK         locked (flock) while a process uses the directory
//	member.json  format, cluster ID, member ID, log store; written once
//	state/       keys, leases, ledger (Pebble)
//	raft/        log, term and vote, snapshots
//	pki/         this member's key and certificate, the cluster key (0700)
//	joining/     the new identity while the member joins a cluster, see joiningDir
//	kept/        the directories of former members, see keptDir
//	removed, ... facts about the member, see notes
//	agent/       an agent's certificates; there is no member then, see package agent
//	restoring    exists while cleatd restore runs, see restoringFile
const dirFormat = 1

// dataDir is a data directory that this process has locked.
type dataDir struct {
	path    string
	lock    *os.File
	member  memberFile
	created bool // by this start
	isAgent bool // the machine has an agent in place of a member
	unused  bool // the member has stopped and never stored anything, so moveAside keeps nothing

	keptSizes sync.Map // bytes by name
}

// memberFile is the content of member.json. IDs are hexadecimal, as in all
// output.
type memberFile struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster_id"`
	Member  string `json:"member_id"`
	RaftLog string `json:"raft_log"`

	Joined    *joinRecord `json:"joined,omitempty"`    // missing: this member created the cluster
	Advertise string      `json:"advertise,omitempty"` // used if the settings have none
}

func (d *dataDir) clusterID() uint64 { return mustHex(d.member.Cluster) }

func (d *dataDir) memberID() uint64 { return mustHex(d.member.Member) }

// mustHex parses an ID that load has checked.
func mustHex(s string) uint64 {
	v, err := strconv.ParseUint(s, 16, 64)
	if err != nil {
		panic(fmt.Sprintf("daemon: unchecked id %q", s))
	}
	return v
}

// openDir locks the data directory, and creates it if necessary. Errors wrap
// ErrConfig if the directory does not match the settings.
func openDir(path, raftLog string) (*dataDir, error) {
	if err := makeDir(path); err != nil {
		return nil, dataDirError(err)
	}
	lock, err := lockFile(filepath.Join(path, "LOCK"))
	if err != nil {
		return nil, err
	}
	d := &dataDir{path: path, lock: lock}
	if err := d.open(raftLog); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return d, nil
}

// open finishes an interrupted join or login, and reads member.json unless the machine
// is an agent.
func (d *dataDir) open(raftLog string) error {
	if err := d.finishMoveAside(); err != nil {
		return fmt.Errorf("move the former member's data aside: %w", err)
	}
	if err := d.finishJoin(); err != nil {
		return fmt.Errorf("finish the join: %w", err)
	}
	d.member = memberFile{}
	var err error
	if d.isAgent, err = agent.Exists(d.agentPath()); err != nil {
		return dataDirError(err)
	}
	if d.isAgent {
		return errors.Join(d.moveAside(), os.RemoveAll(d.joinPath("")))
	}
	return d.load(raftLog)
}

// agentDir has the identity of an agent. When it gets its name, the machine's member
// ends; see package agent.
const agentDir = "agent"

func (d *dataDir) agentPath() string { return filepath.Join(d.path, agentDir) }

// changesOwner reports whether the next start belongs to another member or agent.
func (d *dataDir) changesOwner() bool {
	loggedIn, err := agent.Exists(d.agentPath())
	return d.joinPending() || loggedIn && !d.isAgent || err != nil
}

// makeDir creates a directory and its missing parents durably.
func makeDir(path string) error {
	var parents []string // that get a new entry
	for at := path; at != filepath.Dir(at); at = filepath.Dir(at) {
		if _, err := os.Stat(at); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		parents = append(parents, filepath.Dir(at))
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	for _, parent := range parents {
		if err := durable.SyncDir(parent); err != nil {
			return err
		}
	}
	return nil
}

func lockFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, dataDirError(err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		pid, _ := os.ReadFile(path) // only for the message
		_ = f.Close()
		return nil, fmt.Errorf("%w: data directory %s is in use by another process (pid %s): stop it, or choose another data-dir",
			ErrConfig, filepath.Dir(path), strings.TrimSpace(string(pid)))
	}
	if err := f.Truncate(0); err == nil {
		_, _ = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0) // only for the message above
	}
	return f, nil
}

func (d *dataDir) load(raftLog string) error {
	if !exists(filepath.Join(d.path, "member.json")) {
		return d.create(raftLog)
	}
	if err := d.readMember(); err != nil {
		return err
	}
	if path := filepath.Join(d.path, restoringFile); exists(path) { // with it, a later restore could delete the data
		if err := durable.Remove(path); err != nil {
			return err
		}
	}
	return d.checkRaftLog(raftLog)
}

// readMember reads and checks member.json.
func (d *dataDir) readMember() error {
	path := filepath.Join(d.path, "member.json")
	raw, err := os.ReadFile(path)
	if err != nil {
		return dataDirError(err)
	}
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&d.member); err != nil && d.member.Format <= dirFormat { // a newer format may have more fields
		return fmt.Errorf("%w: %s is damaged: %v", ErrConfig, path, err)
	}
	m := d.member
	if m.Format > dirFormat {
		return fmt.Errorf("%w: data directory %s has format %d, but this cleatd supports only %d: install a newer cleatd",
			ErrConfig, d.path, m.Format, dirFormat)
	}
	for _, id := range []string{m.Cluster, m.Member} {
		if v, err := strconv.ParseUint(id, 16, 64); err != nil || v == 0 {
			return fmt.Errorf("%w: %s is damaged: %q is not an ID", ErrConfig, path, id)
		}
	}
	if m.Format < 1 || m.RaftLog != "wal" && m.RaftLog != "boltdb" {
		return fmt.Errorf("%w: %s is damaged: format %d, raft log %q", ErrConfig, path, m.Format, m.RaftLog)
	}
	return nil
}

// checkRaftLog refuses a raft-log setting that differs from the one of the first
// start.
func (d *dataDir) checkRaftLog(raftLog string) error {
	if d.member.RaftLog != raftLog {
		return fmt.Errorf("%w: raft-log: data directory %s was created with raft-log = %q, but the setting is %q: change the setting back",
			ErrConfig, d.path, d.member.RaftLog, raftLog)
	}
	return nil
}

// create writes member.json into an empty directory. It refuses a directory with
// data but without member.json, which would be lost.
func (d *dataDir) create(raftLog string) error {
	if d.unfinishedRestore() {
		return fmt.Errorf("%w: data directory %s: cleatd restore was interrupted: run it again, or empty the directory",
			ErrConfig, d.path)
	}
	for _, part := range []string{"state", "raft", "pki"} {
		if _, err := os.Stat(filepath.Join(d.path, part)); err == nil {
			return fmt.Errorf("%w: data directory %s has %s/ but no member.json: restore that file, or choose an empty data-dir",
				ErrConfig, d.path, part)
		}
	}
	d.created = true
	d.member = memberFile{Format: dirFormat, Cluster: hexID(newID()), Member: hexID(newID()), RaftLog: raftLog}
	return d.writeMember()
}

func (d *dataDir) writeMember() error {
	raw, err := json.MarshalIndent(d.member, "", "\t")
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(d.path, "member.json"), append(raw, '\n'))
}

// syncLogDir makes the names of the log's files durable.
func (d *dataDir) syncLogDir() error {
	return errors.Join(durable.SyncDir(filepath.Join(d.path, "raft")), durable.SyncDir(d.path))
}

// newID returns a random ID above zero that fits a signed number, because etcd's
// tools print IDs as either.
func newID() uint64 {
	var b [8]byte
	for {
		_, _ = rand.Read(b[:]) // never fails
		if id := binary.BigEndian.Uint64(b[:]) >> 1; id != 0 {
			return id
		}
	}
}

func hexID(id uint64) string { return fmt.Sprintf("%016x", id) }

// Close unlocks the directory.
func (d *dataDir) Close() error { return d.lock.Close() }

// isNew reports whether the directory has never belonged to a running member.
func (d *dataDir) isNew() bool {
	for _, part := range []string{"state", "raft", "pki"} {
		if _, err := os.Stat(filepath.Join(d.path, part)); !errors.Is(err, fs.ErrNotExist) {
			return false
		}
	}
	return d.member.Joined == nil && !d.isAgent
}
