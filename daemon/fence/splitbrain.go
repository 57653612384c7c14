// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
)

// A relation says how another cluster is related to this one. The values are those of
// admin.OtherCluster.Relation, which cleatctl interprets.
const (
	unrelated       = ""           // there is nothing to report
	inJoin          = "join"       // it runs at an address in the setting join
	atMemberAddress = "member"     // it runs at the address of a member of this cluster
	formerMember    = "former"     // its member is or was one of this cluster; a recovery has divided them
	stoppedMember   = "superseded" // it is the cluster before this one's recovery, and was told to stop
	corruptMember   = "corrupt"    // its member serves nothing, and waits for a repair
	copiedMember    = "copy"       // it runs on copies of this cluster's disks, with the same IDs
	inSnapshot      = "snapshot"   // it runs where this restored cluster looks for its siblings
)

const (
	probeTimeout = 2 * time.Second

	// probeInterval is the delay between two rounds of probes while a member is silent.
	// Otherwise the delay doubles up to maxProbeInterval.
	probeInterval    = time.Second
	maxProbeInterval = 8 * time.Second
)

// DetectorConfig has what a Detector needs.
type DetectorConfig struct {
	Dir          *datadir.Dir
	Settings     *settings.Live
	Listeners    *listen.Set
	Incarnations *Incarnations
	Yield        func()      // restarts the member, which then finds datadir.SupersededNote
	Fail         func(error) // stops the member
	Logger       *slog.Logger

	// Statuses asks all members for their status, and for the named metrics.
	Statuses func(ctx context.Context, metrics []string) []*admin.MemberStatus
}

// Detector is one member's search for other clusters. It is safe for concurrent use.
type Detector struct {
	cluster.View
	config DetectorConfig
	others otherClusters

	// waiting is set while this member is undecided and in the phase waiting; see restored.go.
	// Decide writes it, and the handler of the siblings' requests reads it.
	waiting atomic.Bool
}

// NewDetector returns a detector that has found nothing yet.
func NewDetector(v cluster.View, c DetectorConfig) *Detector {
	return &Detector{
		View:   v,
		config: c,
		others: otherClusters{
			probed:  map[string]*admin.OtherCluster{},
			callers: map[uint64]otherCaller{},
		},
	}
}

// List returns the members of other clusters that were found, for the status.
func (d *Detector) List() []*admin.OtherCluster { return d.others.list() }

// Running counts those of List that may accept writes.
func (d *Detector) Running() int {
	running := 0
	for _, other := range d.List() {
		refusesWrites := other.Relation == stoppedMember || other.Relation == corruptMember
		if !refusesWrites {
			running++
		}
	}
	return running
}

// joinAddresses returns the addresses in the setting join. It ignores an invalid setting: a
// member that has run or was restored does not depend on it.
func (d *Detector) joinAddresses() []string {
	addresses, _ := credential.JoinAddresses(d.config.Settings.Config())
	return addresses
}

// resolve looks up the host names in addresses.
func resolve(ctx context.Context, addresses ...string) []string {
	return listen.ResolveAll(ctx, addresses, net.DefaultResolver.LookupHost)
}

// isDisplaced reports whether an address is the placeholder of a member that has none.
func isDisplaced(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err != nil || strings.HasSuffix(host, ".invalid")
}
