// SPDX-License-Identifier: Apache-2.0

package main

import "testing"

func TestAgents_CountAcceptedConnections(t *testing.T) {
	const table = `  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:094B 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 1
   1: 0100007F:094B 0100007F:9A2C 01 00000000:00000000 00:00000000 00000000     0        0 2
   2: 0100007F:9A2C 0100007F:094B 01 00000000:00000000 00:00000000 00000000     0        0 3
   3: 0100007F:094B 0100007F:9A2E 06 00000000:00000000 00:00000000 00000000     0        0 0
`
	if n, err := countConnections(table, "127.0.0.1:2379"); err != nil || n != 1 {
		t.Errorf("got %d, %v; want the one established connection", n, err)
	}
}
