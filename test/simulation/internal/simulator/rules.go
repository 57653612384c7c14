// SPDX-License-Identifier: Apache-2.0

package main

// The rules beside those of packages consensus and workload.
const (
	ruleForms     = "a new cluster forms"
	ruleLives     = "cleatd ends only for a reason"
	ruleMajority  = "a healthy majority commits and reads"
	ruleRecovers  = "all members answer soon after the last fault"
	ruleResponses = "requests succeed while nothing is broken"
	ruleLeads     = "a leader stays while nothing is broken"
)

// The rare states beside those of packages consensus and workload.
const (
	stateBareMajority = "a bare majority commits and reads"
	statePausedLeader = "a paused leader wakes up deposed"
	stateCrashAtWrite = "the power fails between two writes"
)

var rareStates = []string{stateBareMajority, statePausedLeader, stateCrashAtWrite, stateWaits}
