// SPDX-License-Identifier: Apache-2.0

//go:build integration

package api

import (
	"fmt"
	"os"
	"syscall"
	"testing"
)

func TestSocket_IdentifiesAllGroupsOfAnotherUser(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can call as another user")
	}
	const id = 64300
	gids := make([]uint32, 101)
	for i := range gids {
		gids[i] = id + uint32(i)
	}
	for _, others := range []int{0, 1, 32, 33, 100} { // the first buffer has room for 32
		t.Run(fmt.Sprint(others, " other groups"), func(t *testing.T) {
			expectCaller(t, &syscall.Credential{Uid: id, Gid: id, Groups: gids[1 : 1+others]}, id, gids[:1+others])
		})
	}
}
