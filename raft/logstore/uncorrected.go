// SPDX-License-Identifier: Apache-2.0

package logstore

// Uncorrected reports whether the correction of a library's fault is left out.
//
// Deprecated: it is always false. The patches in test/mutants leave corrections out.
func Uncorrected(fault string) bool { return false }
