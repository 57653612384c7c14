// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
)

func TestListenUnix_ReplacesOnlyStaleSockets(t *testing.T) {
	path := filepath.Join(t.TempDir(), "run", "cleat.sock")
	live, err := listenUnix(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := listenUnix(path); err == nil || errors.Is(err, settings.ErrConfig) || !strings.Contains(err.Error(), "another process listens") {
		t.Errorf("a live socket: %v", err)
	}
	info, err := os.Stat(path)
	if err != nil || info.Mode().Perm() != 0o660 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	// A killed daemon closes its listener without unlinking the file.
	live.(interface{ SetUnlinkOnClose(bool) }).SetUnlinkOnClose(false)
	if err := live.Close(); err != nil {
		t.Fatal(err)
	}
	again, err := listenUnix(path)
	if err != nil {
		t.Fatalf("a dead socket: %v", err)
	}
	_ = again.Close()
	if err := os.WriteFile(filepath.Join(filepath.Dir(path), "file"), []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := listenUnix(filepath.Join(filepath.Dir(path), "file")); !errors.Is(err, settings.ErrConfig) {
		t.Errorf("a file in the way: %v", err)
	}
}

func TestAuthorizeSocketUser_RootOwnerAndGroup(t *testing.T) {
	const daemon, stranger = 1200, 1300
	path := filepath.Join(t.TempDir(), "socket")
	if err := os.WriteFile(path, nil, 0o660); err != nil {
		t.Fatal(err)
	}
	group := uint32(os.Getegid())
	if os.Geteuid() == 0 {
		group = 1201
		if err := os.Chown(path, -1, int(group)); err != nil {
			t.Fatal(err)
		}
	}
	refusal := fmt.Sprintf("uid %d is neither root nor in group %s: run as root, or join the group and log in again", stranger, groupName(group))
	for name, c := range map[string]struct {
		uid     uint32
		gids    []uint32
		refusal string
	}{
		"root":                              {uid: 0, gids: []uint32{0}},
		"the daemon's own user":             {uid: daemon, gids: []uint32{group + 1}},
		"a member by the primary group":     {uid: stranger, gids: []uint32{group}},
		"a member by a supplementary group": {uid: stranger, gids: []uint32{group + 1, group + 2, group}},
		"a stranger with other groups":      {uid: stranger, gids: []uint32{group + 1, group + 2}, refusal: refusal},
		"a stranger without groups":         {uid: stranger, refusal: refusal},
	} {
		t.Run(name, func(t *testing.T) {
			identity, err := AuthorizeSocketUser(path, daemon)(c.uid, c.gids)
			if c.refusal == "" {
				if want := (state.Identity{Root: true, Name: "root"}); err != nil || identity != want {
					t.Errorf("got %+v, %v; want the administrator", identity, err)
				}
				return
			}
			if err == nil || err.Error() != c.refusal || identity != (state.Identity{}) {
				t.Errorf("got %+v, %v; want no identity and %q", identity, err, c.refusal)
			}
		})
	}
}

func TestAuthorizeSocketUser_MissingSocket(t *testing.T) {
	users := AuthorizeSocketUser(filepath.Join(t.TempDir(), "gone"), 1200)
	for _, uid := range []uint32{0, 1200} {
		if _, err := users(uid, nil); err != nil {
			t.Errorf("uid %d: %v", uid, err)
		}
	}
	if identity, err := users(1300, []uint32{0}); err == nil || !strings.Contains(err.Error(), "cannot read the socket's group") {
		t.Errorf("a stranger: got %+v, %v", identity, err)
	}
}

func TestSocketError_OfADiskAllowsARestart(t *testing.T) {
	for errno, final := range map[syscall.Errno]bool{
		syscall.EIO: false, syscall.ENOSPC: false, syscall.EDQUOT: false, syscall.EACCES: true, syscall.EROFS: true,
		syscall.EUCLEAN: false, syscall.EBADMSG: false,
	} {
		err := socketError(&os.PathError{Op: "remove", Path: "cleat.sock", Err: errno})
		if errors.Is(err, settings.ErrConfig) != final || !strings.Contains(err.Error(), errno.Error()) {
			t.Errorf("%v: got %v", errno, err)
		}
	}
}
