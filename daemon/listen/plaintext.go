// SPDX-License-Identifier: Apache-2.0

package listen

import (
	"fmt"
	"log/slog"
	"net"

	"github.com/cleatd/cleat/daemon/settings"
)

// OpenPlaintext is Open for a trial. It inherits no sockets, and opens a client listener
// at each address, which must be a Unix socket or on loopback. Like inherited listeners,
// these keep their addresses whatever the settings say.
func OpenPlaintext(socket string, clients []net.Addr, log *slog.Logger) (*Set, error) {
	ls := newSet(func() Advertised { return Advertised{} }, log)
	ls.plaintext = true
	l, err := listenUnix(socket)
	if err != nil {
		return nil, err
	}
	ls.socket = []*Listener{ls.limited(Socket, l)}
	for _, address := range clients {
		l, err := listenLocal(address)
		if err != nil {
			ls.Close()
			return nil, err
		}
		ls.network[Client] = append(ls.network[Client], ls.limited(Client, l))
	}
	return ls, nil
}

func listenLocal(address net.Addr) (net.Listener, error) {
	switch a := address.(type) {
	case *net.UnixAddr:
		return listenUnix(a.Name)
	case *net.TCPAddr:
		if a.IP.IsLoopback() {
			return net.Listen("tcp", a.String())
		}
	}
	return nil, fmt.Errorf("%w: %s is not a loopback address, and callers would need no certificate there", settings.ErrConfig, address)
}

func plaintextURL(address net.Addr) string {
	if address.Network() == "unix" {
		return "unix://" + address.String()
	}
	return "http://" + address.String()
}
