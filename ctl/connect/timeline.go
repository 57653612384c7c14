// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/internal/backup/backupname"
	"github.com/cleatd/cleat/internal/duration"
)

// This file finds the revision that a person means by a number, a time or the name
// of a backup, as in --at, --since and --to.
//
// Parsing a Point needs no connection, so an invalid one is a usage error. Locate asks a
// member for its Moment.

// Point is a revision that a person names by its number, by a time or by a backup.
type Point struct {
	Revision int64          // zero: only the time is given
	Time     time.Time      // zero: only the revision is given
	cluster  uint64         // of a backup, which has both
	zone     *time.Location // the person's, for messages
}

// backupSlack is how much later than the time in its name a backup's revision may be dated.
const backupSlack = time.Minute

// PointFromFlag returns nil if the flag is not set.
func PointFromFlag(c *cli.Context, name string) (*Point, error) {
	if !c.IsSet(name) {
		return nil, nil
	}
	if c.String(name) == "" {
		return nil, cmdline.EmptyFlagError(name)
	}
	return ParsePoint("--"+name, c.String(name), time.Local)
}

// ParsePoint reads the text of a named flag or field. A number is a revision. The zone is that
// of a time without an offset, and of the times in all errors about the point.
func ParsePoint(name, text string, zone *time.Location) (*Point, error) {
	now := time.Now().In(zone)
	if revision, err := strconv.ParseInt(text, 10, 64); err == nil {
		if revision < 1 {
			return nil, cmdline.Errorf("%s %d is not a revision: the first one is 1", name, revision)
		}
		return &Point{Revision: revision, zone: zone}, nil
	}
	when, err := duration.ParseTime(text, now)
	if err != nil {
		return nil, cmdline.Errorf("invalid %s: %v, or a revision", name, err)
	}
	// The time in a name is truncated to the second, and so may be before its revision.
	if backup, ok := backupname.Parse(text); ok && backup.Cluster != 0 && backup.Revision > 0 {
		return &Point{backup.Revision, when, backup.Cluster, zone}, nil
	}
	if when.After(now) {
		return nil, cmdline.Errorf("%s %s is in the future", name, duration.FormatMoment(when))
	}
	return &Point{Time: when, zone: zone}, nil
}

// Moment is a revision with its time, which is zero if the member does not know it.
type Moment struct {
	Revision int64     `json:"revision"`
	Time     time.Time `json:"time,omitzero"`
}

// MomentOf converts a member's moment, whose time may be unknown.
func MomentOf(m *admin.Moment) Moment {
	if m.GetTime() == nil {
		return Moment{Revision: m.GetRevision()}
	}
	return Moment{m.GetRevision(), m.GetTime().AsTime()}
}

func (m Moment) String() string { return m.in(time.Local) }

func (m Moment) in(zone *time.Location) string {
	if m.Time.IsZero() {
		return fmt.Sprintf("revision %d", m.Revision)
	}
	return fmt.Sprintf("revision %d of %s", m.Revision, duration.FormatMoment(m.Time.In(zone)))
}

// FormatTime formats a time in the local zone, as ParseTime reads it.
func FormatTime(t time.Time) string { return duration.FormatMoment(t.Local()) }

// CompactedError means that a point is before the history that the cluster keeps.
type CompactedError struct{ error }

// beforeAllError means that a time is before a history of which nothing is compacted.
type beforeAllError struct {
	error
	lastUntimed int64 // the changes up to this revision have no time
}

func (e beforeAllError) Unwrap() error { return e.error }

// FirstAfter returns the first revision after a point that has a time. If the time is before
// the history and nothing is compacted, that is 0, which stands for all revisions. Those up
// to lastUntimed may then be older than the point.
func FirstAfter(ctx context.Context, s *Session, p *Point) (first, lastUntimed int64, err error) {
	at, err := Locate(ctx, s, p)
	if before := new(beforeAllError); errors.As(err, before) {
		return 0, before.lastUntimed, nil
	}
	return at.Revision + 1, 0, err
}

// Locate returns the revision that was current at a point in time. Members that
// do not know times, such as those of etcd, only take revisions. A nil point has the zero
// moment.
func Locate(ctx context.Context, s *Session, p *Point) (Moment, error) {
	if p == nil {
		return Moment{}, nil
	}
	ctx, cancel := WithTimeout(ctx, s.CLI)
	defer cancel()
	if p.cluster != 0 {
		return locateBackup(ctx, s, p)
	}
	question := &admin.LocateRequest{Revision: p.Revision}
	if p.Revision == 0 {
		question.Time = timestamppb.New(p.Time)
	}
	response, err := admin.NewHistoryClient(s.ActiveConnection()).Locate(ctx, question)
	if status.Code(err) == codes.Unimplemented && p.Revision != 0 {
		return Moment{Revision: p.Revision}, nil
	}
	if err != nil {
		return Moment{}, fmt.Errorf("find the revision: %w", err)
	}
	if response.GetAt() != nil {
		return MomentOf(response.GetAt()), nil
	}
	oldest, newest := MomentOf(response.GetOldest()), MomentOf(response.GetNewest())
	switch {
	case p.Revision > newest.Revision:
		return Moment{}, fmt.Errorf("revision %d does not exist yet: the current one is %d", p.Revision, newest.Revision)
	case p.Revision != 0:
		return Moment{}, CompactedError{fmt.Errorf("revision %d is no longer kept: the history begins at %s",
			p.Revision, oldest.in(p.zone))}
	case response.GetTimed() == nil:
		err = fmt.Errorf("the cluster has no times of its revisions yet: use a revision from %d to %d",
			oldest.Revision, newest.Revision)
	default:
		err = CompactedError{fmt.Errorf("%s is before the history, which has times since %s",
			duration.FormatMoment(p.Time), MomentOf(response.GetTimed()).in(p.zone))}
	}
	if oldest.Revision <= 1 {
		return Moment{}, beforeAllError{err, cmp.Or(response.GetTimed().GetRevision(), newest.Revision)}
	}
	return Moment{}, err
}

// locateBackup returns the revision of a backup, unless that number means something else here.
func locateBackup(ctx context.Context, s *Session, p *Point) (Moment, error) {
	response, err := s.Txn(ctx).Commit() // needs no permission
	if err != nil {
		return Moment{}, fmt.Errorf("ask the cluster for its ID: %w", err)
	}
	if id := response.Header.GetClusterId(); id != p.cluster {
		return Moment{}, fmt.Errorf("the backup is of cluster %x, and this is cluster %x: if this one was restored or copied from it, use revision %d instead of the name", p.cluster, id, p.Revision)
	}
	at, err := Locate(ctx, s, &Point{Revision: p.Revision, zone: p.zone})
	if err == nil && at.Time.After(p.Time.Add(backupSlack)) {
		return Moment{}, fmt.Errorf("%s is newer than the backup, so the cluster has lost changes or a clock was wrong: use the revision or a time instead of the name", at.in(p.zone))
	}
	return at, err
}

// WithMoment connects, and passes call the revision that a flag names. That is zero if the
// flag is not set.
func WithMoment(c *cli.Context, flag string, call func(*Session, Moment) error) error {
	point, err := PointFromFlag(c, flag)
	if err != nil {
		return err
	}
	return WithConnection(c, output.AdminFormats, Choose, func(ctx context.Context, s *Session) error {
		at, err := Locate(ctx, s, point)
		if err != nil {
			return err
		}
		return call(s, at)
	})
}
