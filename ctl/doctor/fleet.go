// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cluster"
)

// otherClusters reports second clusters. Each member looks for itself.
func (f *Findings) otherClusters(s *admin.StatusResponse) {
	const advice = "choose the cluster to keep and run cleatctl invite there; on the machines of the other, run the printed command " +
		"with --discard, which moves their data aside (while that cluster has several members and a leader, stop the others first)"
	type sighting struct {
		member  uint64
		stopped bool
	}
	reported := map[sighting]bool{}
	for _, by := range s.GetMembers() {
		for _, o := range by.GetStatus().GetOtherClusters() {
			seen := sighting{o.GetMemberId(), o.GetRelation() == "superseded"}
			if reported[seen] {
				continue
			}
			reported[seen] = true
			switch o.GetRelation() {
			case "superseded":
				f.add(Warning, "cluster", "it may have writes that this cluster lacks; unless it has joined since, cleatctl status on its machine says how to go on",
					"member %x of cluster %x from before the recovery returned at %s within the last day, and was told to refuse writes", o.GetMemberId(), o.GetClusterId(), o.GetAddress())
			case "corrupt":
				f.add(Warning, "cluster", "if it has writes that this cluster lacks, stop it and run cleatd salvage there; "+
					"to add its machine, run cleatctl invite, and the printed command there with --discard",
					"member %x of the former cluster %x is corrupt, and waits at %s for a repair that cannot happen", o.GetMemberId(), o.GetClusterId(), o.GetAddress())
			case "former":
				f.add(Fault, "cluster", advice, "a second cluster, %x, runs at %s: member %x was in one cluster with this one before a recovery",
					o.GetClusterId(), o.GetAddress(), o.GetMemberId())
			case "snapshot":
				f.add(Fault, "cluster", advice, "a second cluster, %x, runs at %s, the address of a member in the backup that this one was restored from", o.GetClusterId(), o.GetAddress())
			case "copy":
				f.add(Fault, "cluster", "stop one of the two: their data may differ; to reuse its machines, run cleatd join there with the arguments that cleatctl invite prints",
					"a second cluster runs at %s on copies of this one's disks", o.GetAddress())
			case "join":
				f.add(Fault, "cluster", advice+"; if the clusters are meant to be separate, correct join", "a second cluster, %x, runs at %s, which the setting join of %s names",
					o.GetClusterId(), o.GetAddress(), cluster.Name(s, by.GetId()))
			default:
				f.add(Fault, "cluster", advice, "a second cluster, %x, runs at %s, the address of a member of this one", o.GetClusterId(), o.GetAddress())
			}
		}
	}
}

// kept reports the data of former members that is not deleted automatically.
func (f *Findings) kept(machine string, own *admin.StatusResponse) {
	for _, k := range own.GetKept() {
		if k.GetTemporary() {
			continue
		}
		f.add(Warning, "kept", fmt.Sprintf("it may be the last copy; if nothing in it is needed, run cleatctl kept delete %s there", k.GetName()),
			"%s keeps %s of a former member's data in %s", machine, humanize.Bytes(uint64(k.GetBytes())), k.GetPath())
	}
}
