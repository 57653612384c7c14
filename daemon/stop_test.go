// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/admin"
)

func TestClose_SucceedsBesideAClientThatDoesNotRead(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.stopTimeout, o.closeTimeout = 100*time.Millisecond, testTimeout
	m := startMember(t, o)
	if _, err := m.client.Put(t.Context(), strings.Repeat("k", 200<<10), "v"); err != nil {
		t.Fatal(err)
	}
	conn, err := grpc.NewClient("unix://"+o.Config.Socket, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	stream, err := admin.NewBrowseClient(conn).List(t.Context(), new(admin.ListRequest))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Header(); err != nil {
		t.Fatal(err)
	}
	if err := m.shutdown(); err != nil {
		t.Error(err)
	}
}
