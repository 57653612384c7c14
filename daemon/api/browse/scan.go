// SPDX-License-Identifier: Apache-2.0

// Package browse lists, measures and searches the keys of a view of the store.
//
// The invariant: a result depends only on the keys in the ranges of its [Scan], so
// neither a folder nor a count reveals another key. Memory does not grow with the
// number of keys.
//
// Neighbours: api chooses the ranges, and admits and sends the responses; kv has the view.
package browse

import (
	"bytes"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/kv"
)

const (
	// Work is counted in units of about a nanosecond, or one byte read.
	versionWork, stepWork = 512, 16 << 10

	// A response is sent when it has chunkBytes. Each item counts itemBytes besides
	// its key and excerpt.
	chunkBytes, itemBytes = 256 << 10, 96
)

// errLimit stops a walk that has found more than was requested.
var errLimit = errors.New("browse: limit reached")

// Stream paces a scan and takes all its responses but the last. After an error the
// scan reads nothing more, so a method that fails may close it.
type Stream interface {
	// Step is called after every few microseconds of work. It returns true to request
	// a response.
	Step() (bool, error)
	Send(proto.Message) error
}

// Scan serves one request. One goroutine uses it at a time.
type Scan struct {
	it                  *kv.Iterator
	revision, compacted int64
	ranges              []kv.Range
	stream              Stream

	take   func() proto.Message // returns the pending response and starts a new one
	unsent int                  // bytes in the pending response
	work   int                  // the work done since the last Step
}

// Open returns a scan of one or more sorted ranges, each with an end. They must be
// within the prefix of the request.
func Open(view *kv.View, ranges []kv.Range, stream Stream) (*Scan, error) {
	it, err := view.Iterator(kv.Range{Key: ranges[0].Key, End: ranges[len(ranges)-1].End})
	if err != nil {
		return nil, err
	}
	return &Scan{it: it, revision: view.Revision(), compacted: view.Compacted(), ranges: ranges, stream: stream}, nil
}

// Close releases the scan, but not its view.
func (s *Scan) Close() error { return s.it.Close() }

// walk calls visit at each version within the ranges that move leads to, from start on.
func (s *Scan) walk(start []byte, move func() bool, visit func(key []byte, revision int64, deleted bool) error) error {
	ranges := s.ranges
	for ok := s.it.SeekGE(start); ok && len(ranges) > 0; {
		if err := s.spend(versionWork); err != nil {
			return err
		}
		key, revision, deleted := s.it.Version()
		switch r := ranges[0]; {
		case bytes.Compare(key, r.Key) < 0:
			ok = s.it.SeekGE(r.Key)
		case string(r.End) != "\x00" && bytes.Compare(key, r.End) >= 0:
			ranges = ranges[1:]
		default:
			if err := visit(key, revision, deleted); errors.Is(err, errLimit) {
				return nil
			} else if err != nil {
				return err
			}
			ok = move()
		}
	}
	return s.it.Err()
}

func (s *Scan) record() (kv.Record, error) {
	r, err := s.it.Record()
	s.work += len(r)
	return r, err
}

func (s *Scan) head() (head kv.Record, valueBytes int, err error) {
	head, valueBytes, err = s.it.Head()
	s.work += len(head)
	return head, valueBytes, err
}

// spend counts work, and sends the pending response if it is full or due.
func (s *Scan) spend(work int) error {
	full := s.unsent >= chunkBytes
	s.work += work
	if s.work < stepWork && !full {
		return nil
	}
	s.work = 0
	if due, err := s.stream.Step(); err != nil || !due && !full {
		return err
	}
	s.unsent = 0
	return s.stream.Send(s.take())
}

// PrefixRange returns the range of all keys with a prefix.
func PrefixRange(prefix []byte) kv.Range {
	if len(prefix) == 0 {
		return kv.Range{Key: []byte{0}, End: []byte{0}}
	}
	for end := bytes.Clone(prefix); len(end) > 0; end = end[:len(end)-1] {
		end[len(end)-1]++
		if end[len(end)-1] != 0 {
			return kv.Range{Key: prefix, End: end}
		}
	}
	return kv.Range{Key: prefix, End: []byte{0}}
}

// Request is what the requests have in common.
type Request interface {
	proto.Message
	GetPrefix() []byte
	GetLimit() int64
	GetNamespaceLength() uint32
}

// Keys validates the common fields of a request, and returns the range that it reads.
func Keys(r Request) (kv.Range, error) {
	prefix, hidden := r.GetPrefix(), int64(r.GetNamespaceLength())
	if r.GetLimit() < 0 {
		return kv.Range{}, invalid("the limit %d is negative", r.GetLimit())
	}
	if hidden > int64(len(prefix)) {
		return kv.Range{}, invalid("the namespace is longer than the prefix")
	}
	keys := PrefixRange(prefix)
	if hidden == int64(len(prefix)) { // a tenant cannot read the key that equals its namespace
		keys.Key = append(bytes.Clone(prefix), 0)
	}
	return keys, nil
}

func invalid(format string, args ...any) error {
	return status.Errorf(codes.InvalidArgument, "cleat: "+format, args...)
}

// childEnd returns the length of the name under which a key appears below its first
// parent bytes.
func childEnd(key []byte, parent int) (end int, folder bool) {
	if slash := bytes.IndexByte(key[parent:], '/'); slash >= 0 {
		return parent + slash + 1, true
	}
	return len(key), false
}
