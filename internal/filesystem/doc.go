// SPDX-License-Identifier: Apache-2.0

// Package filesystem has the calls to the file system that package os lacks: free [Space], reads
// past the page cache ([ReadFromDisk]), and access as another user ([AsUser]).
package filesystem
