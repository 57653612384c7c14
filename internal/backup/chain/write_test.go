// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/objects"
)

type refusesMarkers struct{ objects.Store }

func (s refusesMarkers) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	if strings.HasSuffix(name, ".verified") {
		return os.ErrPermission
	}
	return s.Store.Put(ctx, name, content, size)
}

func TestWriteBase_LeavesNothingWithoutItsMarker(t *testing.T) {
	s := newSource(t)
	c := s.open()
	c.store = refusesMarkers{c.store}
	err := c.WriteBase(t.Context(), &Object{Moment: Moment{1, time.Now()}}, strings.NewReader("state"), nil, nil)
	if left, _ := filepath.Glob(filepath.Join(s.dir, "*", "*")); !errors.Is(err, os.ErrPermission) || left != nil {
		t.Errorf("%v, and left are %v", err, left)
	}
}
