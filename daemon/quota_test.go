// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
)

// A write that exceeds the remaining quota must not stop smaller ones.
func TestQuota_OversizedWriteRaisesNoAlarm(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.QuotaBytes = 1 << 20
	m := startMember(t, o)
	if err := m.put("x", 1200<<10); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Errorf("more than the quota: %v", err)
	}
	if alarms, err := m.client.AlarmList(testContext(t)); err != nil || len(alarms.Alarms) != 0 {
		t.Errorf("alarms: %v, %v", alarms, err)
	}
	if err := m.put("y", 1); err != nil {
		t.Errorf("a little: %v", err)
	}
}

// The member disarms its own alarm when it has space again, but not one of an
// administrator.
func TestQuota_AlarmStopsWritesOnAllMembers(t *testing.T) {
	a, b := advertisedOptions(t, "one"), advertisedOptions(t, "two")
	a.Config.QuotaBytes = 8 << 20
	one, two := startMember(t, a), startMember(t, b)
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	n := 0
	for ; n < 64; n++ { // at the member without a quota
		if err := two.put(fmt.Sprint(n), 1<<20); errors.Is(err, rpctypes.ErrNoSpace) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
	alarms, err := two.client.AlarmList(testContext(t))
	if err != nil || len(alarms.Alarms) != 1 || alarms.Alarms[0].Alarm != pb.AlarmType_NOSPACE || alarms.Alarms[0].MemberID != one.d.process.Dir.MemberID() {
		t.Fatalf("after %d puts: %v, %v", n, alarms, err)
	}
	if s, err := one.client.Status(testContext(t), "unix://"+one.d.process.Config().Socket); err != nil || s.DbSizeQuota != 8<<20 || s.DbSize < 7<<20 || len(s.Errors) != 1 {
		t.Errorf("status: %v, %v", s, err)
	}
	if _, err := two.client.Grant(testContext(t), 60); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Errorf("grant: %v", err)
	}
	revision := two.deleteAll(testContext(t), n)
	if _, err := two.client.Compact(testContext(t), revision, clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}
	two.await("writes come back", nil)
	if alarms, err := one.client.AlarmList(testContext(t)); err != nil || len(alarms.Alarms) != 0 {
		t.Errorf("%v, %v", alarms, err)
	}

	raise := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: one.d.process.Dir.MemberID()}
	if _, err := pb.NewMaintenanceClient(two.client.ActiveConnection()).Alarm(testContext(t), raise); err != nil {
		t.Fatal(err)
	}
	if err := two.put("x", 1); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Errorf("an alarm that was raised by hand: %v", err)
	}
	if _, err := two.client.AlarmDisarm(testContext(t), (*clientv3.AlarmMember)(&pb.AlarmMember{})); err != nil {
		t.Error(err)
	}
	if err := two.put("x", 1); err != nil {
		t.Error(err)
	}
}
