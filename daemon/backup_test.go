// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"io"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/filesystem"
)

func TestSnapshot_WithoutDiskSpace(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	_, total, err := filesystem.Space(m.d.process.Dir.Path())
	if err != nil {
		t.Fatal(err)
	}
	m.d.process.Reserve.Set(total) // as if nothing were free
	r, err := m.client.Snapshot(testContext(t))
	if err == nil {
		_, err = io.Copy(io.Discard, r)
	}
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("%v", err)
	}
	t.Log(err)
}
