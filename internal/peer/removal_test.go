// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"crypto/tls"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki"
)

// dismissive answers every member that it was removed.
type dismissive struct{ *identity }

func (d dismissive) PeerListenerTLS() *tls.Config {
	config := d.identity.PeerListenerTLS()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return &tls.Config{
			MinVersion: tls.VersionTLS13, ClientAuth: tls.RequireAnyClientCert,
			NextProtos: []string{pki.RemovalProtocol}, GetCertificate: config.GetCertificate,
		}, nil
	}
	return config
}

func TestRemoval_BelievedOnlyFromAMember(t *testing.T) {
	ca := newAuthority(t)
	one, _ := start(t, &identity{authority: ca, t: t, member: 1, life: time.Hour}, echo)
	two := &identity{authority: ca, t: t, member: 2, life: time.Hour}
	for name, c := range map[string]struct {
		at   Credentials
		want bool
	}{
		"the member":                    {dismissive{two}, true},
		"the member, which refuses":     {two, false},
		"another member at its address": {dismissive{&identity{authority: ca, t: t, member: 3, life: time.Hour}}, false},
		"a stranger":                    {dismissive{&identity{authority: newAuthority(t), t: t, member: 2, life: time.Hour}}, false},
	} {
		_, address := startWith(t, c.at, Services{HandleCall: echo})
		if got, _ := one.removedAccordingTo(peerAddress{2, address}); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

func TestRemoval_SaysWhetherTheMemberWasExchanged(t *testing.T) {
	ca := newAuthority(t)
	one, _ := start(t, &identity{authority: ca, t: t, member: 1, life: time.Hour}, echo)
	two := dismissive{&identity{authority: ca, t: t, member: 2, life: time.Hour}}
	for _, want := range []bool{false, true} {
		_, address := startWith(t, two, Services{HandleCall: echo, WasExchanged: func(id uint64) bool { return id == 1 && want }})
		if removed, exchanged := one.removedAccordingTo(peerAddress{2, address}); !removed || exchanged != want {
			t.Errorf("removed %v, exchanged %v; want true, %v", removed, exchanged, want)
		}
	}
}
