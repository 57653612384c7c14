// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Alarms are part of the replicated state. An alarm lasts until somebody clears
// it; the member that raised a transient one clears it itself.
//
//	tableAlarm <type> <member> -> version, flags

var (
	// ErrCorrupt: the members' data differ, so nothing is written until an
	// administrator has decided which of them is right.
	ErrCorrupt = errors.New("state: corrupt cluster")
	// ErrNoSpace: a member is out of space, so nothing is stored until it has
	// space again.
	ErrNoSpace = errors.New("state: database space exceeded")
)

// Alarm is a problem of the cluster that all members know about.
type Alarm struct {
	Type      pb.AlarmType // 0 to 255
	Member    uint64       // the member that has the problem; zero if unknown
	Transient bool         // the member clears the alarm itself when the problem is over
}

const (
	alarmVersion   = 1
	alarmTransient = 1 // a flag
)

// AlarmCommand returns the command that raises or clears an alarm. Repeating it
// is harmless. Clearing a transient alarm does not clear one that somebody
// raised to stay.
func AlarmCommand(id Identity, alarm Alarm, on bool) []byte {
	k := kindAlarmOff
	if on {
		k = kindAlarmOn
	}
	return append(append(appendPrefix(nil, k, id), alarmKey(alarm)...), alarmFlags(alarm))
}

func alarmKey(a Alarm) []byte {
	return binary.BigEndian.AppendUint64([]byte{byte(a.Type)}, a.Member)
}

func alarmFlags(a Alarm) byte {
	if a.Transient {
		return alarmTransient
	}
	return 0
}

func parseAlarm(key []byte, flags byte) (Alarm, error) {
	if len(key) != 9 {
		return Alarm{}, fmt.Errorf("%w: alarm of %d bytes", ErrCommand, len(key))
	}
	return Alarm{
		Type: pb.AlarmType(key[0]), Member: binary.BigEndian.Uint64(key[1:]), Transient: flags&alarmTransient != 0,
	}, nil
}

// alarm applies an alarm command. Like etcd it returns the alarm that was
// raised or cleared.
func (a *applier) alarm(body []byte, on bool) (Reply, error) {
	if len(body) != 10 {
		return Reply{}, fmt.Errorf("%w: alarm of %d bytes", ErrCommand, len(body))
	}
	requested, err := parseAlarm(body[:9], body[9])
	if err != nil {
		return Reply{}, err
	}
	alarms, err := readAlarms(a.batch)
	if err != nil {
		return Reply{}, err
	}
	at := slices.IndexFunc(alarms, func(b Alarm) bool { return b.Type == requested.Type && b.Member == requested.Member })
	permanent := at >= 0 && requested.Transient && !alarms[at].Transient
	if permanent || !on && at < 0 {
		return a.alarmResponse(nil)
	}
	if on && requested.Transient {
		removed, err := a.batch.Get(tableRemoved, memberKey(requested.Member))
		if err != nil {
			return Reply{}, err
		}
		if removed != nil { // nobody would clear it
			return a.alarmResponse(nil)
		}
	}
	if on {
		a.batch.Set(tableAlarm, body[:9], []byte{alarmVersion, body[9]})
	} else {
		a.batch.Delete(tableAlarm, body[:9])
	}
	a.clusterChanged = true
	alarms, err = readAlarms(a.batch)
	if err != nil {
		return Reply{}, err
	}
	a.alarms = newAlarmState(alarms)
	return a.alarmResponse(&requested)
}

// alarmReply returns an AlarmResponse without its header.
func (a *applier) alarmResponse(alarm *Alarm) (Reply, error) {
	reply := Reply{Revision: a.revision()}
	if alarm == nil {
		return reply, nil
	}
	var err error
	alarms := []*pb.AlarmMember{{MemberID: alarm.Member, Alarm: alarm.Type}}
	reply.Payload, err = proto.Marshal(&pb.AlarmResponse{Alarms: alarms})
	return reply, err
}

// alarmState tells what the alarms forbid.
type alarmState struct{ corrupt, noSpace bool }

func newAlarmState(alarms []Alarm) (a alarmState) {
	for _, alarm := range alarms {
		a.corrupt = a.corrupt || alarm.Type == pb.AlarmType_CORRUPT
		a.noSpace = a.noSpace || alarm.Type == pb.AlarmType_NOSPACE
	}
	return a
}

// forbids returns the reason why a command is refused. Internal commands are
// always allowed.
func (a alarmState) forbids(k kind, body []byte) error {
	switch {
	case a.corrupt && k.isClientWrite():
		return ErrCorrupt
	case a.noSpace && k == kindTxn:
		_, err := with(body, new(pb.TxnRequest), func(r *pb.TxnRequest) (Reply, error) {
			if TxnCost(r) > 0 {
				return Reply{}, ErrNoSpace
			}
			return Reply{}, nil
		})
		return err
	case a.noSpace && (k == kindPut || k == kindLeaseGrant):
		return ErrNoSpace
	}
	return nil
}

func readAlarms(s scanner) ([]Alarm, error) {
	var alarms []Alarm
	err := s.Scan(tableAlarm, nil, func(key, value []byte) error {
		if len(value) != 2 {
			return fmt.Errorf("%w: alarm with a value of %d bytes", ErrCommand, len(value))
		}
		a, err := parseAlarm(key, value[1])
		alarms = append(alarms, a)
		return err
	})
	return alarms, err
}

// Alarms returns the active alarms from memory. The caller must not change
// them.
func (m *Machine) Alarms() []Alarm { return m.cluster.Load().alarms }
