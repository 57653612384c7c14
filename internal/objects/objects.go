// SPDX-License-Identifier: Apache-2.0

// Package objects is what a directory and a bucket have in common: named content that
// appears whole or not at all. Packages backup/archive and backup/s3 implement it.
package objects

import (
	"context"
	"io"
)

// Info describes an object, or a directory, whose name ends with a slash.
type Info struct {
	Name string // without the listed directory
	Size int64
}

// Store has objects. Names are relative, with at most one directory. It may be used
// concurrently, also by several machines.
type Store interface {
	// List returns what is directly in dir, which is "" or ends with a slash, and has a
	// name above after, in any order. A directory that does not exist is empty.
	List(ctx context.Context, dir, after string) ([]Info, error)
	// Put stores content durably. The caller never uses a name for two contents. size is
	// exact if content is a *bytes.Reader, and otherwise an estimate.
	Put(ctx context.Context, name string, content io.Reader, size int64) error
	// Get copies an object from the medium, not from a cache. The error is fs.ErrNotExist
	// if there is none.
	Get(ctx context.Context, name string, to io.Writer) error
	// Remove deletes an object. One that does not exist is no error.
	Remove(ctx context.Context, name string) error
}
