// SPDX-License-Identifier: Apache-2.0

// Package datadir owns the layout of the data directory, and decides whether data is
// kept, moved aside or deleted.
//
//	LOCK         locked (flock) while a process uses the directory
//	member.json  format, cluster ID, member ID, log store; missing until a founding or a join
//	state/       keys, leases, ledger (Pebble)
//	raft/        log, term and vote, snapshots
//	pki/         this member's key and certificate, the cluster key
//	joining/     the new identity while the member joins a cluster, see joiningDir
//	kept/        the directories of former members, see keptDir
//	removed, ... facts about the member, see notes
//	agent/       an agent's certificates; there is no member then, see package agent
//	rules.json   who of this machine acts as which user at a member, see RulesPath
//	restoring/   the new member while cleatd restore runs, see restoringDir
//	replay.tmp/  the store in which it replays a chain, see ScratchPath
//
// Every change can be interrupted at any point: the next [Open] finishes it, or finds the
// directory as it was before. The order of the renames and syncs ensures that.
//
// Packages kv, raft, pki and agent own the contents of their directories. Package lifecycle says
// which state follows from the files.
package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/hexid"
)

// dirFormat is the version of the layout.
const dirFormat = 1

// dataDirs hold the data of a member.
var dataDirs = []string{"state", "raft", "pki"}

// Dir is a data directory that this process has locked. Reopen, Found, SetAdvertise and
// SetCluster must not run concurrently with other methods.
type Dir struct {
	path    string
	lock    *os.File
	member  memberFile
	created bool // by this start
	isAgent bool // the machine has an agent in place of a member

	keptSizes sync.Map // bytes by name
}

// memberFile is the content of member.json. IDs are hexadecimal, as in all
// output.
type memberFile struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster_id"`
	Member  string `json:"member_id"`
	RaftLog string `json:"raft_log"`

	Joined    *JoinRecord `json:"joined,omitempty"`    // missing: this member created the cluster
	Advertise string      `json:"advertise,omitempty"` // used if the settings have none
}

// Path returns the path of the directory.
func (d *Dir) Path() string { return d.path }

// ClusterID returns the ID of the member's cluster. It panics without a member.
func (d *Dir) ClusterID() uint64 { return mustHex(d.member.Cluster) }

// MemberID returns the ID of the member. It panics without a member.
func (d *Dir) MemberID() uint64 { return mustHex(d.member.Member) }

// HasIdentity reports whether the directory has a member, and so the two IDs.
func (d *Dir) HasIdentity() bool { return d.member.Member != "" }

// Joined tells how the member joined. It is nil if the member created its cluster.
func (d *Dir) Joined() *JoinRecord { return d.member.Joined }

// Advertise returns the host with which the member joined, or that it has derived, or "".
func (d *Dir) Advertise() string { return d.member.Advertise }

// Created reports whether this process created the member.
func (d *Dir) Created() bool { return d.created }

// IsAgent reports whether the machine has an agent in place of a member.
func (d *Dir) IsAgent() bool { return d.isAgent }

// mustHex parses an ID that load has checked.
func mustHex(s string) uint64 {
	v, err := strconv.ParseUint(s, 16, 64)
	if err != nil {
		panic(fmt.Sprintf("daemon: unchecked id %q", s))
	}
	return v
}

// Open locks the data directory, and creates it if necessary, without a member. Errors wrap
// ErrConfig if the directory does not match the settings.
func Open(path, raftLog string) (*Dir, error) {
	if err := durable.MkdirAll(path); err != nil {
		return nil, dataDirError(err)
	}
	return openLocked(path, raftLog, (*Dir).Reopen)
}

// OpenAsIs locks the directory of a stopped member. Unlike Open, it finishes no join.
func OpenAsIs(path, raftLog string) (*Dir, error) {
	if _, err := os.Stat(filepath.Join(path, "member.json")); err != nil {
		return nil, err
	}
	return openLocked(path, raftLog, (*Dir).load)
}

func openLocked(path, raftLog string, prepare func(d *Dir, raftLog string) error) (*Dir, error) {
	lock, err := lockFile(filepath.Join(path, "LOCK"))
	if err != nil {
		return nil, err
	}
	d := &Dir{path: path, lock: lock}
	d.makePrivate()
	_ = os.RemoveAll(ScratchPath(path)) // no start depends on it, and a replay tries again
	if err = d.syncNames(); err == nil {
		err = prepare(d, raftLog)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return d, nil
}

// finishChanges finishes an interrupted restore or join.
func (d *Dir) finishChanges() error {
	if err := d.finishRestore(); err != nil {
		return fmt.Errorf("finish the restore: %w", err)
	}
	if err := d.finishMoveAside(); err != nil {
		return fmt.Errorf("move the former member's data aside: %w", err)
	}
	if err := d.finishJoin(); err != nil {
		return fmt.Errorf("finish the join: %w", err)
	}
	return nil
}

// Reopen finishes an interrupted restore, join or login, and reads member.json unless the
// machine is an agent.
func (d *Dir) Reopen(raftLog string) error {
	if err := d.finishChanges(); err != nil {
		return err
	}
	d.member = memberFile{}
	var err error
	d.isAgent, err = agent.Exists(d.AgentPath())
	if err != nil {
		return dataDirError(err)
	}
	if d.isAgent {
		return errors.Join(d.moveAside(), os.RemoveAll(d.joinPath("")), d.removeRules())
	}
	return d.load(raftLog)
}

// agentDir holds the identity of an agent. The rename that creates it replaces the
// machine's member; see package agent.
const agentDir = "agent"

// AgentPath returns the directory of package agent.
func (d *Dir) AgentPath() string { return filepath.Join(d.path, agentDir) }

// ChangesOwner reports whether the next start belongs to another member or agent.
func (d *Dir) ChangesOwner() bool {
	loggedIn, err := agent.Exists(d.AgentPath())
	return d.JoinPending() || loggedIn && !d.isAgent || err != nil
}

// syncNames makes the names durable on which a start will act. The previous process may
// have ended between a rename and its sync, and a power loss would then undo the rename.
// Pebble syncs state/ itself.
func (d *Dir) syncNames() error {
	dirs := []string{".", "pki", keptDir, movingDir, restoredDir}
	for _, root := range []string{"raft", joiningDir, agentDir} {
		_ = fs.WalkDir(os.DirFS(d.path), root, func(name string, entry fs.DirEntry, err error) error {
			if err == nil && entry.IsDir() {
				dirs = append(dirs, name)
			}
			return nil
		})
	}
	for _, name := range slices.Backward(dirs) { // the contents of a directory before its name
		// A missing or inaccessible directory is reported later, with better advice, by the code that
		// opens it. A start does not need keptDir.
		if err := durable.SyncDir(filepath.Join(d.path, name)); IsDiskFailure(err) && name != keptDir {
			return dataDirError(err)
		}
	}
	_ = durable.SyncDir(filepath.Join(d.path, "..")) // it may be unreadable, or on a read-only file system
	return nil
}

// ErrInUse means that another process has locked the data directory.
var ErrInUse = errors.New("in use by another process")

func lockFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, dataDirError(err)
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		pid, _ := os.ReadFile(path) // only for the message
		_ = f.Close()
		return nil, fmt.Errorf("data directory %s is %w (pid %s): stop it, or choose another data-dir",
			filepath.Dir(path), ErrInUse, strings.TrimSpace(string(pid)))
	}
	if err := f.Truncate(0); err == nil {
		_, _ = f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0) // only for the message above
	}
	return f, nil
}

func (d *Dir) hasMember() bool { return exists(filepath.Join(d.path, "member.json")) }

func (d *Dir) load(raftLog string) error {
	if !d.hasMember() {
		return d.checkNoData(d.layout())
	}
	if err := d.readMember(); err != nil {
		return err
	}
	if exists(filepath.Join(d.path, restoringDir)) { // the incomplete member of an interrupted restore
		if err := removeAll(d.path, restoringDir); err != nil {
			return err
		}
	}
	return d.CheckRaftLog(raftLog)
}

func (d *Dir) readMember() error {
	path := filepath.Join(d.path, "member.json")
	raw, err := os.ReadFile(path)
	if err != nil {
		return dataDirError(err)
	}
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.DisallowUnknownFields()
	decodeErr := decoder.Decode(&d.member)
	if decodeErr != nil && d.member.Format <= dirFormat { // a newer format may have more fields
		return settings.Refusef("%s is corrupt: %v; "+replaceAdvice, path, decodeErr)
	}
	m := d.member
	if m.Format > dirFormat {
		return settings.Refusef("data directory %s has format %d, but this cleatd supports only %d: "+
			"install a newer cleatd",
			d.path, m.Format, dirFormat)
	}
	for _, id := range []string{m.Cluster, m.Member} {
		if v, err := strconv.ParseUint(id, 16, 64); err != nil || v == 0 {
			return settings.Refusef("%s is corrupt: %q is not an ID; "+replaceAdvice, path, id)
		}
	}
	if m.Format < 1 || m.RaftLog != "wal" && m.RaftLog != "boltdb" {
		return settings.Refusef("%s is corrupt: format %d, raft log %q; "+replaceAdvice, path, m.Format, m.RaftLog)
	}
	return nil
}

// CheckRaftLog refuses a raft-log setting that differs from the one of the first
// start, if there was one.
func (d *Dir) CheckRaftLog(raftLog string) error {
	if d.member.RaftLog != "" && d.member.RaftLog != raftLog {
		return fmt.Errorf("%w: raft-log: data directory %s was created with raft-log = %q, but the setting is %q: "+
			"change the setting back",
			settings.ErrConfig, d.path, d.member.RaftLog, raftLog)
	}
	return nil
}

// newMember chooses the IDs of a new cluster and of its first member.
func (d *Dir) newMember(raftLog string) {
	d.created = true
	d.member = memberFile{
		Format:  dirFormat,
		Cluster: hexid.Padded(cluster.NewID()),
		Member:  hexid.Padded(cluster.NewID()),
		RaftLog: raftLog,
	}
}

func (d *Dir) writeMember() error { return d.member.write(d.path) }

// write stores member.json in dir durably.
func (m memberFile) write(dir string) error {
	raw, err := json.MarshalIndent(m, "", "\t")
	if err != nil {
		return err
	}
	return durable.WriteFile(filepath.Join(dir, "member.json"), append(raw, '\n'))
}

// SetAdvertise records the host of a member whose settings have none.
func (d *Dir) SetAdvertise(host string) error {
	m := d.member
	m.Advertise = host
	return d.replaceMember(m)
}

// SetCluster changes the cluster ID in member.json.
func (d *Dir) SetCluster(cluster uint64) error {
	m := d.member
	m.Cluster, m.Joined = hexid.Padded(cluster), nil
	return d.replaceMember(m)
}

func (d *Dir) replaceMember(m memberFile) error {
	if err := m.write(d.path); err != nil {
		return err
	}
	d.member = m
	return nil
}

// Close unlocks the directory.
func (d *Dir) Close() error { return d.lock.Close() }
