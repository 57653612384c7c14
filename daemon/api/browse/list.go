// SPDX-License-Identifier: Apache-2.0

package browse

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

// List finds the children of a prefix and returns the last response. It reads a folder
// only up to its first key that is not deleted.
func (s *Scan) List(r *admin.ListRequest) (proto.Message, error) {
	l := &listing{Scan: s, request: r}
	s.take = l.response
	err := s.walk(r.Start, l.move, l.visit)
	return l.response(), err
}

type listing struct {
	*Scan
	request  *admin.ListRequest
	children []*admin.Child
	found    int64
	next     []byte
	skipTo   []byte // the end of the folder that was just listed, or nil
}

func (l *listing) visit(key []byte, revision int64, deleted bool) error {
	l.skipTo = nil
	if deleted {
		return nil
	}
	end, folder := childEnd(key, len(l.request.Prefix))
	child := &admin.Child{Key: bytes.Clone(key[:end]), Folder: folder}
	l.found++
	if l.request.Limit > 0 && l.found > l.request.Limit {
		l.next = child.Key
		return errLimit
	}
	l.children = append(l.children, child)
	l.unsent += itemBytes + end
	if folder {
		l.skipTo = PrefixRange(child.Key).End
		return nil
	}
	head, valueBytes, err := l.head()
	child.ValueBytes, child.ModRevision, child.Lease = int64(valueBytes), revision, head.Lease()
	return err
}

func (l *listing) move() bool {
	if l.skipTo != nil {
		return l.it.SeekGE(l.skipTo)
	}
	return l.it.NextKey()
}

func (l *listing) response() proto.Message {
	r := &admin.ListResponse{Revision: l.revision, Children: l.children, Next: l.next}
	l.children = nil
	return r
}
