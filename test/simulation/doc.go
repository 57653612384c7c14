// SPDX-License-Identifier: Apache-2.0

// Package simulation runs whole clusters of the real cleatd under faults.
package simulation
