// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"cmp"
	"context"
	"net"
	"sync"

	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/listen"
)

// EstablishedInJoin returns an address in the setting join at which an established member of
// another cluster responds, or "". Two founders that are not established thus ignore each other.
// An older version does not say what it is, and is no evidence: it may be an empty member
// that waits for the same bootstrap.
func (d *Detector) EstablishedInJoin(ctx context.Context) string {
	join, _ := credential.JoinAddresses(d.config.Settings.Config()) // a member that has run needs none
	addresses := listen.ResolveAll(ctx, join, net.DefaultResolver.LookupHost)
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	found := make([]string, len(addresses))
	var calls sync.WaitGroup
	for i, address := range addresses {
		if address == d.config.Listeners.PeerAddress() {
			continue
		}
		calls.Go(func() {
			s, err := d.askSibling(ctx, address)
			if err == nil && s.cluster != 0 && s.cluster != d.ClusterID && s.Established {
				found[i] = address
			}
		})
	}
	calls.Wait()
	return cmp.Or(found...)
}
