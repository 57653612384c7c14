// SPDX-License-Identifier: Apache-2.0

package api

import (
	"math"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/daemon/api/admission"
)

// services are the gRPC services that every listener offers. All gRPC servers share them.
type services struct {
	kv          *kvServer
	watch       *watchServer
	lease       *leaseServer
	cluster     *clusterServer
	maintenance *maintenanceServer
	auth        *authServer
	recipe      *recipeServer
	history     *historyServer
	browse      *browseServer
	source      *sourceServer
	activity    *activityServer
	access      *accessServer
}

// newServices gives each service the parts of the server that it needs.
func (s *Server) newServices(m *metrics, alarms *alarmSources) services {
	c, r := s.config, s.replica
	w := &writer{replica: r, teams: s.teams, deletes: c.Deletes, reserve: c.ReserveSpace}
	leases := &leaseServer{
		replica: r, recorder: s.recorder, writer: w, group: &s.group, minTTL: c.MinLeaseTTL,
		forwarder: &leaseForwarder{replica: r, keeper: c.LeaseKeeper, toLeader: c.ForwardToLeader}, owners: &s.dispatcher.tracker.Owners,
	}
	watches := &watchServer{
		replica: r, permits: s.authorizer.permits, recorder: s.recorder, hub: c.Hub,
		group: &s.group, batchReads: admission.NewSemaphore(int64(4*s.cores), math.MaxInt), // each stream has reserved its memory
	}
	return services{
		kv:    &kvServer{replica: r, writer: w},
		watch: watches,
		activity: &activityServer{
			replica: r, tracker: s.dispatcher.tracker, watches: watches, revoker: leases,
			peers: func(yield func(*admission.Peer) bool) { s.listeners.Peers(yield) }, // they are created later
			slots: make(chan struct{}, maxActivityRequests), memberID: c.MemberID, others: c.OtherActivity, remaining: c.EstimateRemaining,
		},
		lease:       leases,
		cluster:     &clusterServer{replica: r, members: c.Members},
		maintenance: &maintenanceServer{replica: r, alarms: alarms, members: c.Members, memberID: c.MemberID, newSnapshot: c.Snapshot, metrics: m},
		auth:        &authServer{replica: r, passwords: c.Passwords},
		recipe:      &recipeServer{replica: r, writer: w, leases: leases, hub: c.Hub, streams: &s.streams},
		history:     &historyServer{r},
		browse:      &browseServer{r, s.teams.quotas.Use},
		source:      &sourceServer{r},
		access:      &accessServer{r, s.recorder},
	}
}

func (s services) describe(d *dispatcher) []*grpc.ServiceDesc {
	return []*grpc.ServiceDesc{
		d.describe("etcdserverpb.KV", s.kv.describe),
		d.describe("etcdserverpb.Watch", s.watch.describe),
		d.describe("etcdserverpb.Lease", s.lease.describe),
		d.describe("etcdserverpb.Cluster", s.cluster.describe),
		d.describe("etcdserverpb.Maintenance", s.maintenance.describe),
		d.describe("etcdserverpb.Auth", s.auth.describe),
		d.describe("v3lockpb.Lock", s.recipe.describeLock),
		d.describe(electionService, s.recipe.describeElection),
		d.describe(historyService, s.history.describe),
		d.describe(browseService, s.browse.describe),
		d.describe(sourceService, s.source.describe),
		d.describe(accessService, s.access.describe),
		d.describe(activityService, s.activity.describe),
	}
}
