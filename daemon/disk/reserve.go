// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// Reserve refuses writes while free disk space is below the reserve, so that
// the log and the store never hit a full disk in the middle of a write. Reads,
// deletes and compactions continue. Writes resume when free space exceeds the
// reserve by 1/spareFraction. Guard extends this to the other members.
type Reserve struct {
	path    string
	statfs  func(path string) (free, total int64, err error)
	ballast ballast
	reserve atomic.Int64 // the setting reserve-bytes
	log     *slog.Logger

	enough atomic.Bool // written only by update

	// Only the goroutine that calls check uses these.
	shortSince    time.Time
	ballastFailed bool // the last change; it was logged
}

const (
	minReserve = 256 << 20
	maxReserve = 2 << 30
)

// OpenReserve releases most of the ballast if the disk is full, so that the member
// can start. It keeps some, because this start may not be the last.
func OpenReserve(
	path string, reserve int64, statfs func(string) (int64, int64, error), log *slog.Logger,
) (*Reserve, error) {
	if statfs == nil {
		statfs = filesystem.Space
	}
	r := &Reserve{path: path, statfs: statfs, ballast: ballast(filepath.Join(path, datadir.BallastFile)), log: log}
	r.reserve.Store(reserve)
	r.enough.Store(true)
	s, err := r.measure()
	if err != nil {
		return nil, err
	}
	r.update(s.free, s.reserve)
	if s.tight() {
		r.resizeBallast(s.ballast, s.ballast/4)
	}
	return r, nil
}

// Enough reports whether writes are accepted.
func (r *Reserve) Enough() bool { return r.enough.Load() }

// Set changes the setting reserve-bytes. It takes effect at the next check.
func (r *Reserve) Set(bytes int64) { r.reserve.Store(bytes) }

// Free returns the free space, the ballast included, and the size of the reserve.
func (r *Reserve) Free() (free, reserve int64, err error) {
	u, err := r.measure()
	return u.free, u.reserve, err
}

// shortFor returns how long writes have been refused.
func (r *Reserve) shortFor() time.Duration {
	if r.Enough() {
		return 0
	}
	return time.Since(r.shortSince)
}

// diskCheckInterval must be shorter than the time in which writes can fill the
// smallest reserve. A fast disk writes some hundred MiB a second, memtables
// included.
const diskCheckInterval = 100 * time.Millisecond

// idleDiskCheckInterval applies while this member writes nothing, and only other
// programs can fill the disk.
const idleDiskCheckInterval = time.Second

// repeatDiskCheck calls check until ctx is done: at most every diskCheckInterval while
// the log is written, and every idleDiskCheckInterval otherwise.
func repeatDiskCheck(ctx context.Context, logWritten func() <-chan struct{}, check func() error) error {
	tick, idle := time.NewTicker(diskCheckInterval), time.NewTicker(idleDiskCheckInterval)
	defer tick.Stop()
	defer idle.Stop()
	for {
		written := logWritten() // before the check, which may miss a write that follows
		if err := check(); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-written:
		case <-idle.C:
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// diskUsage is one measurement of the disk, in bytes.
type diskUsage struct {
	free    int64 // includes the ballast
	ballast int64
	reserve int64
}

// tight reports whether the member needs space from the ballast.
func (u diskUsage) tight() bool { return u.free-u.ballast < ballastBytes(u.reserve)/2 }

// forRaft leaves out the ballast, which cannot be written to before it is released.
func (u diskUsage) forRaft(dispensable bool) raft.Space {
	full := ballastBytes(u.reserve)
	return raft.Space{
		Measured: true, Spare: u.free - u.reserve, Room: u.free - u.ballast, Margin: full / 4, Dispensable: dispensable,
	}
}

// forStore asks for eager rewrites of blob files only while one of them surely fits.
func (u diskUsage) forStore() kv.Space {
	s := u.forRaft(false)
	return kv.Space{Short: s.Spare < u.reserve/4 && s.Room >= s.Margin+s.Margin/2, Margin: s.Margin}
}

// forDeletes leaves two margins for the log, small deletes and their compactions.
func (u diskUsage) forDeletes() int64 { return max(u.free-u.ballast-2*u.forStore().Margin, 0) }

// InitialStoreSpace keeps a Pebble compaction that resumes at the start from taking the
// ballast that was just released.
func (r *Reserve) InitialStoreSpace() kv.Space {
	if r == nil { // a restore has no reserve
		return kv.Space{}
	}
	u, _ := r.measure() // WatchDisks reports the error
	return kv.Space{Margin: u.forStore().Margin}
}

func (u diskUsage) status(enough, stalled bool) *admin.Space {
	return &admin.Space{Ok: enough, Stalled: stalled, Free: uint64(u.free), Reserve: uint64(u.reserve)}
}

// measure may be called concurrently.
func (r *Reserve) measure() (diskUsage, error) {
	free, total, err := r.statfs(r.path)
	held := r.ballast.size()
	return diskUsage{free: free + held, ballast: held, reserve: reserveBytes(r.reserve.Load(), total)}, err
}

// check measures the disk, decides whether writes are accepted, and adjusts the ballast.
// needed says that a delete, a Pebble compaction, entries or a checkpoint did not fit.
func (r *Reserve) check(needed bool) (diskUsage, error) {
	u, err := r.measure()
	if err != nil {
		return u, err
	}
	r.update(u.free, u.reserve)
	switch full := ballastBytes(u.reserve); {
	case r.Enough():
		r.resizeBallast(u.ballast, full)
	case u.tight(), needed:
		r.resizeBallast(u.ballast, min(u.ballast, full/2))
	}
	u.ballast = r.ballast.size()
	return u, nil
}

// resizeBallast only logs a failure: some file systems cannot allocate space ahead.
func (r *Reserve) resizeBallast(from, to int64) {
	var err error
	switch {
	case to < from:
		err = r.ballast.shrink(to)
	case to > from:
		err = r.ballast.grow(to)
	}
	switch {
	case err == nil || r.ballastFailed:
	case errors.Is(err, errors.ErrUnsupported):
		r.log.Info("the file system cannot allocate a ballast file: other programs can take all of reserve-bytes",
			"path", r.ballast)
	default:
		r.log.Warn("cannot resize the ballast file", "path", r.ballast, "bytes", to, "cause", err)
	}
	r.ballastFailed = err != nil
}

func (r *Reserve) update(free, reserve int64) {
	had := r.enough.Load()
	spare := free - reserve
	enough := spare >= 0
	if !had {
		enough = spare >= reserve/spareFraction
	}
	r.enough.Store(enough)
	switch {
	case had && !enough:
		r.shortSince = time.Now()
		r.log.Error("free disk space is below reserve-bytes: writes are refused; "+
			"free disk space, or delete keys and compact if the store takes it",
			"path", r.path, "free", free, "reserve", reserve)
	case !had && enough:
		r.log.Info("free disk space is above reserve-bytes again",
			"path", r.path, "free", free, "reserve", reserve)
	}
}

// reserveBytes returns the reserve for a disk of total bytes. On a small disk,
// 40 % leave space for data, and still hold the ballast, a new segment of the log
// and a flush.
func reserveBytes(setting, total int64) int64 {
	if setting >= 0 {
		return setting
	}
	return min(max(total/20, minReserve), maxReserve, total/5*2)
}

// TableBytes returns the size of tables on a disk of total bytes. Deleted small values
// free their space only in a Pebble compaction, which rewrites about ten tables and must
// fit into the reserve. From 40 GiB on it is the store's default.
func TableBytes(total int64) int64 { return max(reserveBytes(-1, total)/32, 2<<20) }

// FreeAboveReserve returns the disk space that a snapshot may use without
// stopping writes.
func (r *Reserve) FreeAboveReserve() (int64, error) {
	free, total, err := r.statfs(r.path)
	return free + r.ballast.size() - reserveBytes(r.reserve.Load(), total), err
}
