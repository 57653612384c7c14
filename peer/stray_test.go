// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"testing"
	"time"
)

func TestStrayDial_IsARaftStreamWhoseDialerRefusesTheCertificate(t *testing.T) {
	ca, other := newAuthority(t), newAuthority(t)
	for name, c := range map[string]struct {
		trusted  *authority
		protocol string
		stray    bool
	}{
		"a stream of another cluster":        {other, raftProtocol, true},
		"a gRPC client at the wrong port":    {other, callProtocol, false},
		"a dialer that trusts this listener": {ca, raftProtocol, false},
	} {
		t.Run(name, func(t *testing.T) {
			strays, refusals := make(chan string, 1), make(chan error, 1)
			_, at := startWith(t, &identity{authority: ca, t: t, member: 2, life: time.Hour}, Services{
				HandleCall:          echo,
				OnStrayDial:         func(remote string) { strays <- remote },
				OnRefusedConnection: func(_, _ string, err error) { refusals <- err },
			})
			foreign := &authority{key: other.key, root: other.root, pool: c.trusted.pool}
			dialer, _ := start(t, &identity{authority: foreign, t: t, member: 1, life: time.Hour}, echo)
			_, _ = dialer.dial(timeout(t), 2, at, c.protocol) // one side refuses it
			if err := <-refusals; (len(strays) == 1) != c.stray {
				t.Errorf("%d stray dials after the refusal %v", len(strays), err)
			}
		})
	}
}
