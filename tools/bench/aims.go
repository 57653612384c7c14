// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
	"strings"
)

// inCluster begins the names of workloads with three members.
const inCluster = "three members: "

// aims are the targets that -aims measures, all in one run and to etcd over mutual TLS
// only.
func aims() []target {
	return []target{
		atMost(inCluster+"put, 1 client at a follower", p50, 0.75, 0),
		atLeast(inCluster+"put, 1,000 clients", 2.8, 0),
		atMost("put, 1 client", p50, 0.6, 0),
		{"idle leader of three: CPU", true, 1, 0, ofIdle(func(i idleStats) float64 { return i.LeaderCPU })},
		{"idle leader of three: resident memory", true, 1, 0, ofIdle(func(i idleStats) float64 { return i.LeaderMemory })},
		atLeast("put, 1 connection", 2, 0),
		atMost("put, 1 connection", p99, 0.8, 0),
		atLeast("get, 1 connection", 2, 0),
		atMost("get, 1 connection", p99, 0.8, 0),
		atLeast("put, 100 connections", 2, 0),
		atMost("put, 100 connections", p99, 0.8, 0),
		atLeast("get, 100 connections", 2, 0),
		atMost("get, 100 connections", p99, 0.8, 0),
		atLeast("put, 65,536 bytes a value", 2, 0),
		atLeast("get, 65,536 bytes a value", 2, 0),
		atLeast("get, 1,048,576 bytes a value", 1.5, 0),
		atLeast("put, 10,000,000 keys", 3, 0),
		atLeast("get, 10,000,000 keys", 3, 0),
		atLeast("range 10,000 keys, undecoded", 4.5, 0),
		atLeast("range 10,000 keys by 500, undecoded", 5, 0),
		atMost("watch 10 keys, 100 watchers, 5,000 events/s", p99, 0.6, 0),
		{"longest put while a member catches up", true, 0.2, 0, ofCatchUps},
		{"10,000 idle connections: resident memory", true, 0.6, 0, ofIdle(func(i idleStats) float64 { return i.ConnectionMemory })},
	}
}

func ofIdle(field func(idleStats) float64) func(*report, string) float64 {
	return func(r *report, contender string) float64 {
		for _, i := range r.Idle {
			if i.Contender == contender {
				return field(i)
			}
		}
		return 0
	}
}

// aimedAxes are the values of -scale with an aim.
var aimedAxes = axes{Keys: []int{10_000_000}, Connections: []int{1, 100}, Values: []int{64 << 10, 1 << 20}}

// hasAim reports whether an aim limits what a workload measures.
func hasAim(workload string) bool {
	return slices.ContainsFunc(aims(), func(a target) bool { return a.name == workload || strings.HasPrefix(a.name, workload+": ") })
}

func aimedClusterScenarios() []scenario {
	all := clusterScenarios()
	for _, sc := range all {
		for i := range sc.workloads {
			sc.workloads[i].name = inCluster + sc.workloads[i].name
		}
	}
	return all
}

// measureAims measures all aims.
func (b bench) measureAims(ctx context.Context, r *report) error {
	b.contenders = slices.DeleteFunc(slices.Clone(b.contenders), func(c contender) bool { return c.name == etcdPlain })
	b.axes = aimedAxes
	if err := b.runScenarios(ctx, append(memberScenarios(b.leases), b.axes.otherScenarios()...), r); err != nil {
		return err
	}
	three := b
	three.members = 3
	if err := three.runScenarios(ctx, aimedClusterScenarios(), r); err != nil {
		return err
	}
	three.contenders = b.mtlsContenders()
	three.rounds = max(1, b.rounds/2) // each takes a minute
	if err := three.catchUps(ctx, r); err != nil {
		return err
	}
	if b.workloadFilter.MatchString("idle") {
		once := b
		once.rounds = 1 // the figures of idle members hardly vary
		if err := once.idle(ctx, r); err != nil {
			return err
		}
	}
	return b.runKeyScenarios(ctx, r)
}
