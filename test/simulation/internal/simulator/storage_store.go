// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"cmp"
	"os"
	"path/filepath"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	ruleDurableManifest = "a start deletes tables only by a durable manifest"
	ruleOpensFirst      = "no Pebble compaction runs while the store may still fail to open"
)

// compacts is the creation of a file by a Pebble compaction.
const compacts event = "Pebble compaction"

// manifestFS watches what one start of the store creates and deletes.
type manifestFS struct {
	vfs.FS
	machine *machine
	created bool // a file; from then on the manifest is this start's own
	opened  bool // Pebble has stored its options, which is its last write in Open
}

func (m *machine) watchManifest(fs vfs.FS) vfs.FS {
	return &manifestFS{FS: cmp.Or(fs, vfs.Default), machine: m}
}

func (f *manifestFS) Unwrap() vfs.FS { return f.FS }

func (f *manifestFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f.created = true
	if category == "pebble-compaction" {
		host.Outside(func() { f.beginCompaction(name) })
	}
	return f.FS.Create(name, category)
}

// beginCompaction requires an open store: a failed Open frees what a compaction uses.
func (f *manifestFS) beginCompaction(output string) {
	m := f.machine
	if !f.opened && filepath.Base(filepath.Dir(output)) == "state" {
		m.cluster.failf(ruleOpensFirst, "%s creates %s", m, filepath.Base(output))
	}
	m.cluster.emit(m, compacts)
}

func (f *manifestFS) Rename(from, to string) error {
	f.opened = f.opened || strings.HasPrefix(filepath.Base(to), "OPTIONS-")
	return f.FS.Rename(from, to)
}

func (f *manifestFS) Remove(name string) error {
	if ext := filepath.Ext(name); !f.created && (ext == ".sst" || ext == ".blob") && filepath.Base(filepath.Dir(name)) == "state" {
		host.Outside(func() { f.checkDurable(filepath.Base(name)) })
	}
	return f.FS.Remove(name)
}

// checkDurable requires that a power loss would not bring back a manifest that lists the file.
func (f *manifestFS) checkDurable(deleted string) {
	m := f.machine
	manifest := m.currentManifest()
	if manifest == "" {
		return
	}
	current := "data/" + manifest
	written, _ := os.ReadFile(m.path(current)) // the store has read it
	for path, synced := range m.Disk.Synced() {
		if path == current && bytes.Equal(written, synced) {
			return
		}
	}
	m.cluster.failf(ruleDurableManifest, "%s deletes %s, and a write to %s is not synced", m, deleted, current)
}
