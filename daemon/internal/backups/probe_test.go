// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"io"
	"testing"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/internal/objects"
)

// refusingStore fails the operations that have an error.
type refusingStore struct {
	objects.Store
	list, put, get, remove error
	prefix                 string // of what is read
}

func (s refusingStore) List(ctx context.Context, dir, after string) ([]objects.Info, error) {
	found, err := s.Store.List(ctx, dir, after)
	return found, cmp.Or(s.list, err)
}

func (s refusingStore) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	if s.put != nil {
		return s.put
	}
	return s.Store.Put(ctx, name, content, size)
}

func (s refusingStore) Get(ctx context.Context, name string, to io.Writer) error {
	_, err := io.WriteString(to, s.prefix)
	return cmp.Or(s.get, err, s.Store.Get(ctx, name, to))
}

func (s refusingStore) Remove(ctx context.Context, name string) error {
	return cmp.Or(s.remove, s.Store.Remove(ctx, name))
}

func TestProbe_NeedsWhatABackupNeeds(t *testing.T) {
	denied := errors.New("denied")
	for name, c := range map[string]struct {
		store  refusingStore
		passes bool
	}{
		"all rights":              {refusingStore{}, true},
		"no right to delete":      {refusingStore{remove: archive.ErrUndeletable}, true},
		"no right to list":        {refusingStore{list: denied}, false},
		"no right to write":       {refusingStore{put: denied}, false},
		"no right to read":        {refusingStore{get: denied}, false},
		"a deletion that fails":   {refusingStore{remove: denied}, false},
		"content that is altered": {refusingStore{prefix: "x"}, false},
	} {
		c.store.Store = newSurveyedTarget(t).Store
		if err := probe(t.Context(), c.store); (err == nil) != c.passes {
			t.Errorf("%s: %v", name, err)
		}
		if left, err := c.store.Store.List(t.Context(), "", ""); err != nil || len(left) > 0 {
			t.Errorf("%s: it has left %v, %v", name, left, err)
		}
	}
}
