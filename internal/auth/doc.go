// SPDX-License-Identifier: Apache-2.0

// Package auth contains users, roles and their permissions on keys. It follows
// etcd's rules, and adds [Limits].
//
// [Rules] are replicated and immutable. A change writes its records into the
// current batch and returns new rules, so that a reader always sees a complete
// set. Versions share the users and roles that they have in common. Each change
// except Enable raises the auth revision. A caller that authenticated at an older
// revision is refused with [ErrOldRevision], and the client logs in again.
//
// [Passwords] hashes and checks passwords, and limits how many cores that
// uses. [Tokens] contains the simple tokens; they are replicated but kept only
// in memory, as in etcd. [JWT] creates and verifies signed tokens.
//
// Neighbours: state applies the changes and checks permissions before reads and
// writes; api finds the user of a token.
package auth
