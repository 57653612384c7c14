// SPDX-License-Identifier: Apache-2.0

// Package watchhook gives package api an option that package watch does not export.
package watchhook

// LeaveLargeRevisions changes a new *watch.Group. It then delivers a revision with thousands
// of a cursor's events as one event without a record, and the receiver reads them one at a
// time from kv.Store.LargeRevision. Package watch sets this variable when it is initialized.
var LeaveLargeRevisions func(group any)
