// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"context"
	"slices"
	"sync"
)

// A machine that has lost its data directory looks like a new one, and may found an empty cluster
// where clients expect the old one. Such a founder yields, unless it is established: another member
// has joined it, an operator has recovered it, or it has been in use for some minutes. It keeps the
// writes that it has accepted. Package wiped makes that decision, and this file looks
// for one of its two signs.

// EstablishedInJoin returns an address in the setting join at which an established member of
// another cluster responds, or "".
//
// Only an established member counts. Otherwise two new founders that name each other would both
// yield, and nobody would serve. An older version does not say whether it is established, and does
// not count either: it may be an empty member that waits for the same bootstrap.
func (d *Detector) EstablishedInJoin(ctx context.Context) string {
	addresses := resolve(ctx, d.joinAddresses()...)
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	established := make([]bool, len(addresses))
	var calls sync.WaitGroup
	for i, address := range addresses {
		if address == d.config.Listeners.PeerAddress() {
			continue
		}
		calls.Go(func() {
			s, err := d.askSibling(ctx, address)
			inOtherCluster := s.cluster != 0 && s.cluster != d.ClusterID
			established[i] = err == nil && inOtherCluster && s.Established
		})
	}
	calls.Wait()
	if first := slices.Index(established, true); first >= 0 {
		return addresses[first]
	}
	return ""
}
