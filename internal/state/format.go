// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cleatd/cleat/kv"
)

// A cluster may run two versions of the program during an upgrade. Each member
// announces the newest format that it supports. The cluster has one agreed
// format, and raises it only when all members support the next one. A command
// begins with the format that it requires. If that is newer than the cluster's,
// every member refuses the command, even if it could decode it, so that all
// members stay the same.
//
// A command also keeps its meaning. Fields and enum values that a later version
// adds to a request require that version's format; testdata/fields lists those of
// each format.

// Format is the newest format of the replicated state that this program
// supports.
const Format = 13

// AccessFormat is the format from which the rules may have limits, one command may change
// many users and roles, and a lease has an owner.
const AccessFormat = 13

// MinFormat is the oldest format in which a cluster accepts writes from clients and
// expires leases. Code that builds commands may therefore use all that this format has.
// Apply still supports every older format, because old logs and backup chains are replayed.
const MinFormat = 9

// firstFormat is the format of an empty state, and of a member that announces
// none. The first member of a new cluster raises the format before it serves.
const firstFormat = 1

// ErrFormat: a member does not support the cluster's format.
var ErrFormat = errors.New("state: unsupported format")

var metaFormat = []byte("format")

// FormatCommand returns the command that raises the cluster's format. The
// result is ErrFormat if a member does not support it.
func FormatCommand(format uint32) []byte {
	return binary.BigEndian.AppendUint32(appendPrefix(nil, kindFormat, Identity{Root: true}), format)
}

func (a *applier) raiseFormat(body []byte) (Reply, error) {
	if len(body) != 4 {
		return Reply{}, fmt.Errorf("%w: format of %d bytes", ErrCommand, len(body))
	}
	format := binary.BigEndian.Uint32(body)
	c, err := readCluster(a.batch)
	if err != nil {
		return Reply{}, err
	}
	if format <= c.format {
		return Reply{Revision: a.revision()}, nil
	}
	if c.commonFormat() < format {
		return Reply{}, ErrFormat
	}
	if format > a.machine.maxFormat {
		return Reply{}, unsupportedFormat(format, a.machine.maxFormat)
	}
	a.format, a.entrySpent = format, 0 // before budgetFormat, members spend differently
	return a.updateCluster(func() { writeFormat(a.batch, format) })
}

// writeFormat stores the cluster's format, and lets the store use what that allows.
func writeFormat(b *kv.Batch, format uint32) {
	for _, storeFormat := range []uint32{kv.FormatCompressed, kv.FormatHeads} {
		if format >= storeFormat {
			b.Upgrade(int64(storeFormat))
		}
	}
	b.Set(tableMeta, metaFormat, binary.BigEndian.AppendUint32(nil, format))
}

// outdatedError stops a member that is too old for the cluster. It is an
// ErrFormat, but not the result of a command: other members apply the command.
type outdatedError struct{ text string }

func (e outdatedError) Error() string { return e.text }

func (outdatedError) Is(target error) bool { return target == ErrFormat }

func unsupportedFormat(format, newest uint32) error {
	return outdatedError{fmt.Sprintf("the cluster has format %d, this version reads up to %d", format, newest)}
}

// commonFormat returns the newest format that all members support, or zero if
// there are no members.
func (c *cluster) commonFormat() uint32 {
	var least uint32
	for _, m := range c.members {
		if m.Unstarted {
			continue // it announces its format when it starts
		}
		if reads := max(m.Format, firstFormat); least == 0 || reads < least {
			least = reads
		}
	}
	return least
}

func readFormat(s scanner) (uint32, error) {
	format := uint32(firstFormat)
	err := s.Scan(tableMeta, metaFormat, func(_, value []byte) error {
		if len(value) != 4 {
			return fmt.Errorf("state: format of %d bytes", len(value))
		}
		format = binary.BigEndian.Uint32(value)
		return nil
	})
	return format, err
}

// Format returns the cluster's format. Only commands that require no newer one
// may be proposed.
func (m *Machine) Format() uint32 { return m.cluster.Load().format }

// Migrated reports whether the cluster has at least [MinFormat]. MembersChanged tells when
// that changes. It is also false at a member that has not applied that part of the log yet.
func (m *Machine) Migrated() bool { return m.Format() >= MinFormat }

// MaxFormat returns the newest format that this member supports.
func (m *Machine) MaxFormat() uint32 { return m.maxFormat }

// CommonFormat returns the newest format that all members support, or zero if
// no member is registered.
func (m *Machine) CommonFormat() uint32 { return m.cluster.Load().commonFormat() }

// CheckFormat returns ErrFormat with both formats if a store has a state that is
// newer than the formats up to newest. It must be called before anything else is
// read from the side tables, whose records may be newer, too.
func CheckFormat(s *kv.Store, newest uint32) error {
	format, err := readFormat(s)
	if err == nil && format > newest {
		return unsupportedFormat(format, newest)
	}
	return err
}
