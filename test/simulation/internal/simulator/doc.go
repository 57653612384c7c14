// SPDX-License-Identifier: Apache-2.0

// Command simulator runs one seed of package simulation, which builds it, and prints a
// report.
//
//	seed ─► plan ─► episodes ─► faults ─► machines (package host) ─► cleatd
//	                                                                   │ probe
//	        package workload: clients and their responses ◄─ member ◄──┘
//	        package consensus: votes, logs and applied entries ◄─┘
//
// Its own code needs no locks (see package host). Where cleatd calls it, on a goroutine
// of a simulated process, it goes through host.Outside. Its sleeps use the simulated clock:
// they schedule faults, and take no real time.
package main
