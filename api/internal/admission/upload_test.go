// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/cleatd/cleat/internal/budget"
)

func TestUploads_SlowOnesPassTheirTurnsOnWhileThePoolHasRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, clients = 1 << 20, 60
		a := smallMember()
		var begun atomic.Int64
		for range clients { // their requests never arrive
			ctx := peer.NewContext(t.Context(), &peer.Peer{AuthInfo: a.user("fleet").Peer})
			go func() {
				if _, err := a.awaitUpload(ctx, size); err == nil {
					begun.Add(1)
				}
			}()
		}
		<-time.After(uploadTurn / 2)
		turns, room := int64(a.LargestRequest())/size, a.memory.Size(budget.Requests)/3/size
		if got := begun.Load(); got != turns+room {
			t.Errorf("%d uploads have begun, want %d in their turns and %d beside them", got, turns, room)
		}
		<-time.After(clients * uploadTurn)
		if got, left := begun.Load(), a.slowUploadBytes.Load(); got != clients || left != 0 {
			t.Errorf("in the end %d have begun, and %d bytes still count", got, left)
		}
	})
}
