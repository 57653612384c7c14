// SPDX-License-Identifier: Apache-2.0

// Package vitess runs Vitess' topology suite on its etcd2 implementation, with cleat in
// place of etcd. It is a module of its own, so that Vitess' dependencies never enter
// cleat's. Run it with make vitess.
package vitess

import (
	"fmt"
	"testing"

	"vitess.io/vitess/go/vt/proto/topodata"
	"vitess.io/vitess/go/vt/topo"
	"vitess.io/vitess/go/vt/topo/etcd2topo"
	suite "vitess.io/vitess/go/vt/topo/test"

	"github.com/cleatd/cleat/test/member"
)

// tlsFactory is Vitess' own factory, with the files that it would take from flags.
type tlsFactory struct {
	etcd2topo.Factory
	access member.Access
}

func (f tlsFactory) Create(_, address, root string) (topo.Conn, error) {
	return etcd2topo.NewServerWithOpts(address, root, f.access.Cert, f.access.Key, f.access.CA)
}

func TestTopoServer_PassesTheSuite(t *testing.T) {
	access := member.Start(t, "vitess")
	checks := 0
	// Each check of the suite asks for an empty topology with one cell.
	emptyTopology := func() *topo.Server {
		checks++
		root := fmt.Sprintf("/check%d/", checks)
		server, err := topo.NewWithFactory(tlsFactory{access: access}, access.URL, root+topo.GlobalCell)
		if err != nil {
			t.Fatal(err)
		}
		cell := &topodata.CellInfo{ServerAddress: access.URL, Root: root + suite.LocalCellName}
		if err := server.CreateCellInfo(t.Context(), suite.LocalCellName, cell); err != nil {
			t.Fatal(err)
		}
		return server
	}
	suite.TopoServerTestSuite(t, t.Context(), emptyTopology, nil)
	t.Logf("%d checks", checks)
}
