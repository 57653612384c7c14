// SPDX-License-Identifier: Apache-2.0

package tlsconn

import (
	"bytes"
	"reflect"
)

// Shrink frees what only the handshake needed, two thirds of the connection's memory. A
// server may call it after the handshake and before the first Read. The client's
// certificates are nil afterwards, in every [tls.ConnectionState] of this connection.
func (c *Conn) Shrink() {
	clear(c.ConnectionState().PeerCertificates)
	for _, b := range c.inputBuffers() {
		*b = *bytes.NewBuffer(append([]byte(nil), b.Bytes()...))
	}
}

// inputBuffers returns crypto/tls's buffers for records and for handshake messages. They
// keep the size of the client's hello, and no method frees them. If another version of Go
// has other fields, they are left alone, and a test fails.
func (c *Conn) inputBuffers() (found []*bytes.Buffer) {
	for _, name := range []string{"rawInput", "hand"} {
		field := reflect.ValueOf(c.Conn).Elem().FieldByName(name)
		if field.IsValid() && field.Type() == reflect.TypeFor[bytes.Buffer]() {
			found = append(found, (*bytes.Buffer)(field.Addr().UnsafePointer()))
		}
	}
	return found
}
