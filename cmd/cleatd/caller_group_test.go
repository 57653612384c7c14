// SPDX-License-Identifier: Apache-2.0

//go:build integration

package main

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

// Supplementary groups count too, because usermod -aG adds those.
func TestSocket_ServesItsGroupAndRefusesOthers(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can call as another user")
	}
	const group, uid = 64201, 64210
	dir := t.TempDir()
	openWay(t, dir)
	p := start(t, dir, nil).ready()
	if err := os.Chown(p.socket, -1, group); err != nil {
		t.Fatal(err)
	}
	served := func(who syscall.Credential) {
		t.Helper()
		said := p.calledBy(who)
		if !strings.Contains(said, "gRPC: OK") || !strings.Contains(said, "HTTP: 200 ") {
			t.Errorf("%+v got:\n%s", who, said)
		}
	}
	served(syscall.Credential{Uid: uid, Gid: group})
	served(syscall.Credential{Uid: uid, Gid: uid, Groups: []uint32{uid + 1, group}})

	// Now everybody can connect, but cleatd still checks the user.
	if err := os.Chmod(p.socket, 0o666); err != nil {
		t.Fatal(err)
	}
	const why = "cleat: uid 64210 may not use this socket: uid 64210 is neither root nor in group 64201: " +
		"run as root, or join the group and log in again"
	said := p.calledBy(syscall.Credential{Uid: uid, Gid: uid, Groups: []uint32{uid + 1}})
	if !strings.Contains(said, "gRPC: PermissionDenied "+why) || !strings.Contains(said, "HTTP: 403 "+why) {
		t.Errorf("a stranger got:\n%s", said)
	}
	r, err := p.client().Get(limited(t), "grpc")
	if err != nil || len(r.Kvs) != 1 || r.Kvs[0].Version != 2 {
		t.Errorf("after two puts of members and one of a stranger: %+v %v", r, err)
	}
}
