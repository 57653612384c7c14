// SPDX-License-Identifier: Apache-2.0

// Package fence keeps the copies of a member or of a cluster from serving beside the original.
//
//	incarnation_doc.go  a member that runs twice, or on outdated data, is stopped
//	splitbrain_doc.go   a second cluster is reported; one of the two stops if the choice is certain
//
// Each of these files has its rules and its safety argument. A different fence stops a cluster that
// has handed over to a second site: see internal/state/fence.go.
package fence
