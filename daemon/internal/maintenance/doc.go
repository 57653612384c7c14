// SPDX-License-Identifier: Apache-2.0

// Package maintenance lets the members of a cluster take turns at planned downtime.
package maintenance
