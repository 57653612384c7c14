// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

const clusterID = 0xc1

// testMachine is the state of a cluster with the members 1 and 2.
type testMachine struct {
	*state.Machine
	t testing.TB
}

func newMachine(t testing.TB) testMachine {
	t.Helper()
	log, fatal := slog.New(slog.DiscardHandler), func(err error) { panic(err) }
	store, err := kv.Open(kv.Options{Dir: "state", FS: vfs.NewMem(), Logger: log, Fatal: fatal})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = store.Close() }) // it is in memory
	leases, err := lease.Load(state.LeaseReader(store), nil)
	if err != nil {
		t.Fatal(err)
	}
	m := testMachine{state.New(state.Config{Store: store, Leases: leases, Logger: log, Fatal: fatal}), t}
	m.mustApply(state.FormCommand(clusterID))
	m.mustApply(state.MemberAddCommand(cluster.Root, state.Member{ID: 1, Name: "one"}))
	m.mustApply(state.MemberAddCommand(cluster.Root, state.Member{ID: 2, Name: "two"}))
	return m
}

func (m testMachine) apply(command []byte) error {
	results := m.Apply([]state.Entry{{Index: m.AppliedIndex() + 1, Commands: [][]byte{command}}})
	_, err := state.ParseResult(results[0])
	return err
}

func (m testMachine) mustApply(command []byte) {
	m.t.Helper()
	if err := m.apply(command); err != nil {
		m.t.Fatal(err)
	}
}

// takeCommand returns what a member proposes after reading the turn now.
func (m testMachine) takeCommand(member, id uint64) []byte {
	current, _ := m.Cluster()
	return readTurn(m.Machine).replaceCommand(&turn{Cluster: current, Member: member, ID: id, Uptime: m.Uptime()})
}

func (m testMachine) wantHolder(want uint64) {
	m.t.Helper()
	if got := TurnHolder(m.Machine); got != want {
		m.t.Fatalf("the holder is %d, want %d", got, want)
	}
}

func TestTurn_GoesToTheFirstOfTwoWrites(t *testing.T) {
	m := newMachine(t)
	m.wantHolder(0)
	first, second := m.takeCommand(1, 10), m.takeCommand(2, 20)
	m.mustApply(first)
	if err := m.apply(second); !errors.Is(err, state.ErrConflict) {
		t.Errorf("the second write: %v", err)
	}
	m.wantHolder(1)
}

func TestTurn_SurvivesALateDeletionOfAnEarlierOne(t *testing.T) {
	m := newMachine(t)
	m.mustApply(m.takeCommand(1, 10))
	deletion := readTurn(m.Machine).replaceCommand(nil)
	m.mustApply(deletion)
	m.wantHolder(0)
	m.mustApply(m.takeCommand(1, 11))
	if err := m.apply(deletion); !errors.Is(err, state.ErrConflict) {
		t.Errorf("the repeated deletion: %v", err)
	}
	m.wantHolder(1)
}

func TestTurn_IsVoidAndCanBeReplaced(t *testing.T) {
	for name, command := range map[string][]byte{
		"after the removal of its member": state.MemberRemoveCommand(cluster.Root, 1),
		"after a recovery by its member":  state.RecoverCommand(clusterID+1, 1, 100),
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.mustApply(m.takeCommand(1, 10))
			m.mustApply(command)
			m.wantHolder(0)
			m.mustApply(m.takeCommand(3, 30))
			m.wantHolder(3)
		})
	}
}

func TestStatus_OfTheLeaderReportsATurnThatLastsTooLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, registry := newMachine(t), prometheus.NewRegistry()
		s := NewTurns(cluster.View{Self: 1, State: lifecycle.Active, Machine: m.Machine}, TurnsConfig{Registerer: registry})
		status := func(leader uint64) *admin.StatusResponse {
			own := &admin.StatusResponse{Raft: &admin.Raft{Leader: leader}}
			s.CompleteStatus(own)
			families, err := registry.Gather()
			if err != nil || families[0].Metric[0].Gauge.GetValue() != own.Turn.GetAge().AsDuration().Seconds() {
				t.Errorf("the metric is %v (%v), and the turn %v", families, err, own.Turn)
			}
			return own
		}
		time.Sleep(time.Hour)
		if own := status(1); own.Turn != nil || len(own.Notices) > 0 {
			t.Errorf("without a turn: %v", own)
		}
		m.mustApply(m.takeCommand(2, 20))
		time.Sleep(29 * time.Minute)
		if own := status(1); own.Turn.GetMember() != 2 || len(own.Notices) > 0 {
			t.Errorf("after 29 minutes: %v", own)
		}
		time.Sleep(time.Minute)
		if own := status(1); len(own.Notices) != 1 || !strings.HasSuffix(own.Notices[0].Advice, "--release two") {
			t.Errorf("after 30 minutes: %v", own)
		}
		if own := status(2); len(own.Notices) > 0 {
			t.Errorf("at a follower: %v", own)
		}
	})
}

// No item may block all turns for good.
func FuzzTurn_CanAlwaysBeReplaced(f *testing.F) {
	for _, seed := range []string{"", "{", "null", `{"cluster":193,"member":1,"id":1}`, `{"cluster":193,"member":"x"}`} {
		f.Add([]byte(seed))
	}
	m := newMachine(f)
	f.Fuzz(func(t *testing.T, item []byte) {
		m := testMachine{m.Machine, t}
		m.mustApply(state.LedgerCommand(time.Time{}, []state.Op{{Bucket: bucket, Key: []byte(key), Value: item}}))
		m.mustApply(m.takeCommand(2, 20))
		m.wantHolder(2)
	})
}
