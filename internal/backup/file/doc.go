// SPDX-License-Identifier: Apache-2.0

// Package file reads and writes the file format of etcd snapshots: pages in
// bbolt's format, followed by their SHA-256.
//
//	page 0, 1   meta: page size, root, number of pages, transaction, checksum
//	page 2      free list (empty: each page is written once)
//	page 3…     leaves and branches of one tree for each bucket, children first
//	…           the root: a leaf with the name of each bucket and its tree
//	32 bytes    SHA-256 of all pages; missing in the file of etcd's own directory
//
// A page begins with its number, kind, number of elements and number of
// overflow pages. Then come the elements of 16 bytes, which contain the
// positions of their keys and values in the page. All numbers are
// little-endian.
//
// The package does not use bbolt, which trusts its input and crashes on a
// corrupt page, while snapshots come from any backup. bbolt also writes trees
// by inserting into them. A snapshot is written in key order, so here each page
// is written once, when it is full, with one page of each level in memory.
//
// A [Reader] returns an error for invalid input of any kind. The package knows
// the names of etcd's buckets but not their contents; package backup above
// does.
package file
