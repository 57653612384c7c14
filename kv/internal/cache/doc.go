// SPDX-License-Identifier: Apache-2.0

// Package cache has the caches of package kv: the newest [Records] of keys in use, the [Events] of
// recent revisions, and the [Counts] of keys in large ranges. Each either gives an exact result or
// reports a miss.
package cache
