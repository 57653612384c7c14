// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/state"
)

// heldNode records the names at the start of commands, and commits one for each token.
type heldNode struct {
	Node
	proposed chan string
	commit   chan struct{}
}

func (n heldNode) Propose(ctx context.Context, command []byte) ([]byte, error) {
	name, _, _ := strings.Cut(string(command[:16]), " ")
	n.proposed <- name
	select {
	case <-n.commit:
	case <-ctx.Done():
	}
	return nil, nil
}

func TestPropose_ServesUsersInTurnAndAdministratorsAtOnce(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	var calls []call
	for _, name := range append(slices.Repeat([]string{"alice"}, 8), "bob", "root") { // each has its own connection
		calls = append(calls, s.callFrom(t, state.Identity{Name: name}))
	}
	calls = append(calls, s.callFrom(t, state.Identity{Root: true, Name: "socket"}))
	synctest.Test(t, func(t *testing.T) {
		node := heldNode{proposed: make(chan string, len(calls)), commit: make(chan struct{})}
		r := &replica{node: node, window: admission.NewWindow(1)}
		for _, c := range calls {
			command := make([]byte, 1<<20) // four fill the window
			copy(command, c.User()+" ")
			go r.proposeInTurn(t.Context(), c, command)
			synctest.Wait()
		}
		for range 2 {
			node.commit <- struct{}{}
			synctest.Wait()
		}
		var order []string
		for len(node.proposed) > 0 {
			order = append(order, <-node.proposed)
		}
		if got, want := strings.Join(order, " "), "alice alice alice alice root socket alice bob"; got != want {
			t.Errorf("proposed %s, want %s", got, want)
		}
	})
}

func TestPropose_WithoutAuthenticationOnlyTheSocketIsAdministrator(t *testing.T) {
	s := startServer(t, nil)
	if s.callFrom(t, state.Identity{Name: "root"}).isAdmin() || !s.callFrom(t, state.Identity{Root: true}).isAdmin() {
		t.Error("the name root bypasses the queue, or the socket does not")
	}
}
