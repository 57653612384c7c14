// SPDX-License-Identifier: Apache-2.0

// Package splitbrain finds a second cluster where this one is expected.
//
// Clients may take another cluster for this one: machines were used before they got the
// setting join, a backup was restored beside the old members, or the majority has returned
// after a recovery. So a member reads the certificates at the addresses where it expects
// its own cluster, and its status reports a fault if one names another.
//
// Two cases are resolved without an administrator. The members of a cluster that was
// declared lost yield to the one recovered out of it (superseded.go). If a backup is restored
// on several machines, all but one yield before they serve (restored.go).
// Package incarnation handles copies of a single member.
package splitbrain

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/internal/membership"
)

// How another cluster is related to this one; see admin.OtherCluster.
const (
	inJoin          = "join"
	atMemberAddress = "member"
	formerMember    = "former"
	stoppedMember   = "superseded"
	corruptMember   = "corrupt"
	copiedMember    = "copy"
	inSnapshot      = "snapshot"
)

const (
	probeTimeout = 2 * time.Second
	// probeInterval applies while a member is silent. Otherwise it doubles up to
	// maxProbeInterval.
	probeInterval    = time.Second
	maxProbeInterval = 8 * time.Second
)

// Config has what a Detector needs.
type Config struct {
	Dir          *datadir.Dir
	Settings     *live.Settings
	Listeners    *listen.Set
	Incarnations *incarnation.Table
	Members      *membership.Service
	Yield        func()      // restarts the member, which then finds datadir.SupersededNote
	Fail         func(error) // stops the member
	Logger       *slog.Logger
}

// Detector is one member's search for other clusters. It is safe for concurrent use.
type Detector struct {
	cluster.View
	config Config
	others otherClusters
	defers atomic.Bool // this member is undecided, and waits for a sibling
}

// New returns a detector that has found nothing yet.
func New(v cluster.View, c Config) *Detector {
	return &Detector{View: v, config: c, others: otherClusters{running: map[string]*admin.OtherCluster{}, callers: map[uint64]otherCaller{}}}
}

// List returns the other clusters, for the status.
func (d *Detector) List() []*admin.OtherCluster { return d.others.list() }

// Running counts those of List that may accept writes.
func (d *Detector) Running() int {
	refusesWrites := func(o *admin.OtherCluster) bool { return o.Relation == stoppedMember || o.Relation == corruptMember }
	return len(slices.DeleteFunc(d.List(), refusesWrites))
}

// NoteCopy records a caller that has this cluster's ID but was never in it. It reports
// whether that is news.
func (d *Detector) NoteCopy(member uint64, address string) bool {
	caller := &admin.OtherCluster{Address: address, ClusterId: d.ClusterID, MemberId: member, Relation: copiedMember}
	return d.others.noteCaller(caller, maxProbeInterval)
}
