// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/duration"
)

// pointInTime is a revision that a person names by its number, by a time or by a backup.
type pointInTime struct {
	revision int64     // zero: only the time is given
	time     time.Time // zero: only the revision is given
	cluster  uint64    // of a backup, which has both
}

// backupName captures a backup's cluster and revision. Its time is truncated to the second,
// and so may be before that revision.
var backupName = regexp.MustCompile(`^.*cleat-([0-9a-f]{16})-\d{8}T\d{6}Z(?:-manual)?-r([1-9]\d{0,17})(?:[^\d\s]\S*)?\s*$`)

// backupSlack is how much later than the time in its name a backup's revision may be dated.
const backupSlack = time.Minute

// pointFromFlag returns nil if the flag is not set.
func pointFromFlag(c *cli.Context, name string) (*pointInTime, error) {
	if !c.IsSet(name) {
		return nil, nil
	}
	if c.String(name) == "" {
		return nil, errEmptyFlag(name)
	}
	return parsePoint("--"+name, c.String(name))
}

// parsePoint reads the text of a named flag or field. A number is a revision.
func parsePoint(name, text string) (*pointInTime, error) {
	now := time.Now()
	if revision, err := strconv.ParseInt(text, 10, 64); err == nil {
		if revision < 1 {
			return nil, usageErrorf("%s %d is not a revision: the first one is 1", name, revision)
		}
		return &pointInTime{revision: revision}, nil
	}
	when, err := parseTime(text, now)
	if err != nil {
		return nil, usageErrorf("invalid %s: %v, or a revision", name, err)
	}
	if found := backupName.FindStringSubmatch(text); found != nil {
		cluster, _ := strconv.ParseUint(found[1], 16, 64) // the pattern allows only numbers that fit
		revision, _ := strconv.ParseInt(found[2], 10, 64)
		return &pointInTime{revision, when, cluster}, nil
	}
	if when.After(now) {
		return nil, usageErrorf("%s %s is in the future", name, formatTime(when))
	}
	return &pointInTime{time: when}, nil
}

// moment is the JSON form of a revision with its time.
type moment struct {
	Revision int64     `json:"revision"`
	Time     time.Time `json:"time,omitzero"`
}

func momentOf(m *admin.Moment) moment {
	if m.GetTime() == nil {
		return moment{Revision: m.GetRevision()}
	}
	return moment{m.GetRevision(), m.GetTime().AsTime()}
}

func (m moment) String() string {
	if m.Time.IsZero() {
		return fmt.Sprintf("revision %d", m.Revision)
	}
	return fmt.Sprintf("revision %d of %s", m.Revision, formatTime(m.Time))
}

func formatTime(t time.Time) string { return duration.FormatMoment(t.Local()) }

// zoneFromTZ returns the zone of a TZ that package time has silently replaced by UTC.
// Otherwise it returns nil.
func zoneFromTZ() (*time.Location, error) {
	tz := os.Getenv("TZ")
	if tz == "" || tz == "UTC" || time.Local.String() != "UTC" {
		return nil, nil
	}
	return duration.ParseTZ(tz)
}

// applyTZ makes the process read and print times in the zone of a POSIX rule, as date does.
func applyTZ() {
	if zone, _ := zoneFromTZ(); zone != nil && zone != time.UTC { // parseTime reports the error where it matters
		time.Local = zone
	}
}

// parseTime reads the time in a flag. If TZ is invalid, it refuses one that depends on the zone.
func parseTime(text string, now time.Time) (time.Time, error) {
	when, err := duration.ParseMoment(text, now)
	if _, invalid := zoneFromTZ(); err == nil && invalid != nil {
		if elsewhere, _ := duration.ParseMoment(text, now.In(time.FixedZone("", 3600))); !elsewhere.Equal(when) {
			return time.Time{}, fmt.Errorf("%w: fix it, or use a time with an offset", invalid)
		}
	}
	return when, err
}

// locate returns the revision that was current at a point in time. Members that
// do not know times, such as those of etcd, only take revisions. A nil point has the zero
// moment.
func (s *session) locate(ctx context.Context, p *pointInTime) (moment, error) {
	if p == nil {
		return moment{}, nil
	}
	ctx, cancel := withTimeout(ctx, s.c)
	defer cancel()
	if p.cluster != 0 {
		return s.locateBackup(ctx, p)
	}
	question := &admin.LocateRequest{Revision: p.revision}
	if p.revision == 0 {
		question.Time = timestamppb.New(p.time)
	}
	reply, err := admin.NewHistoryClient(s.ActiveConnection()).Locate(ctx, question)
	if status.Code(err) == codes.Unimplemented && p.revision != 0 {
		return moment{Revision: p.revision}, nil
	}
	if err != nil {
		return moment{}, fmt.Errorf("find the revision: %w", err)
	}
	if reply.GetAt() != nil {
		return momentOf(reply.GetAt()), nil
	}
	oldest, newest := momentOf(reply.GetOldest()), momentOf(reply.GetNewest())
	switch {
	case p.revision > newest.Revision:
		return moment{}, fmt.Errorf("revision %d does not exist yet: the current one is %d", p.revision, newest.Revision)
	case p.revision != 0:
		return moment{}, fmt.Errorf("revision %d is no longer kept: the history begins at %v", p.revision, oldest)
	case reply.GetTimed() == nil:
		return moment{}, fmt.Errorf("the cluster has no times of its revisions yet: use a revision from %d to %d", oldest.Revision, newest.Revision)
	}
	return moment{}, fmt.Errorf("%s is before the history, which has times since %v", formatTime(p.time), momentOf(reply.GetTimed()))
}

// locateBackup returns the revision of a backup, unless that number means something else here.
func (s *session) locateBackup(ctx context.Context, p *pointInTime) (moment, error) {
	reply, err := s.Txn(ctx).Commit() // needs no permission
	if err != nil {
		return moment{}, fmt.Errorf("ask the cluster for its ID: %w", err)
	}
	if id := reply.Header.GetClusterId(); id != p.cluster {
		return moment{}, fmt.Errorf("the backup is of cluster %x, and this is cluster %x: if this one was restored or copied from it, use revision %d instead of the name", p.cluster, id, p.revision)
	}
	at, err := s.locate(ctx, &pointInTime{revision: p.revision})
	if err == nil && at.Time.After(p.time.Add(backupSlack)) {
		return moment{}, fmt.Errorf("%v is newer than the backup, so the cluster has lost changes or a clock was wrong: use the revision or a time instead of the name", at)
	}
	return at, err
}

// withMoment connects, and passes call the revision that a flag names. That is zero if the
// flag is not set.
func withMoment(c *cli.Context, flag string, call func(*session, moment) error) error {
	point, err := pointFromFlag(c, flag)
	if err != nil {
		return err
	}
	return withConnection(c, adminFormats, chooseDialer, func(ctx context.Context, s *session) error {
		at, err := s.locate(ctx, point)
		if err != nil {
			return err
		}
		return call(s, at)
	})
}
