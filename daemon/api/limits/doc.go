// SPDX-License-Identifier: Apache-2.0

// Package limits enforces the quotas and rates of [auth.Limits] at one member, before a
// client's write is proposed.
//
//	write ── Rates: wait for the caller's roles ── Quotas: refuse puts below a full prefix ── propose
//
// The invariant: no result of a command depends on this package. Members need not agree on a
// count, and whatever does not come from a client is never limited: the replay at a second
// site, the expiry of leases, a restore.
//
// Neighbours: api calls it for each write, and passes it each change of the rules; kv reports
// the versions that it stores; browse counts a prefix.
package limits
