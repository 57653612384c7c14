// SPDX-License-Identifier: Apache-2.0

package api

import (
	"crypto/tls"
	"testing"
	"time"
)

// A connection keeps its chain in memory, and admission does not count that.
func TestServeTLS_RefusesAnOversizedChain(t *testing.T) {
	ca, s := newAuthority(t), startServer(t, nil)
	address := startTLS(t, s, ca.serverConfig(t))
	for padding, served := range map[int]bool{12 << 10: true, 17 << 10: false} {
		certificate := ca.issue(t, "alice", time.Now().Add(time.Hour))
		for range padding / len(ca.certificate.Raw) {
			certificate.Certificate = append(certificate.Certificate, ca.certificate.Raw)
		}
		config := ca.clientConfig(certificate)
		config.NextProtos = []string{"h2"}
		c, err := tls.Dial("tcp", address, config)
		if err == nil {
			_, err = c.Read(make([]byte, 1)) // the server's SETTINGS frame
			_ = c.Close()                    // the server may have closed it
		}
		if (err == nil) != served {
			t.Errorf("with %d more bytes of certificates, the connection gets %v", padding, err)
		}
	}
}
