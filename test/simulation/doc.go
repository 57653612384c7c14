// SPDX-License-Identifier: Apache-2.0

// Package simulation searches for bugs in whole clusters of the real cleatd, under random
// faults. Its tests build the simulator, and run it once for each seed.
// docs/internals/simulation.md tells what a run contains, and how to read a failure.
//
//	internal/overlay     patches Go's runtime: one seed decides everything
//	internal/host        machines: processes, clocks, disks and TCP
//	internal/simulator   the program: a seed's plan, its faults, and an operator
//	internal/consensus   checks raft's rules on the wire, on disk and at each apply
//	internal/workload    clients, and a model that checks their responses
//	internal/result      the report of a run
package simulation
