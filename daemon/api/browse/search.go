// SPDX-License-Identifier: Apache-2.0

package browse

import (
	"bytes"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

// An excerpt has at most excerptBytes, and begins at most excerptLead before the match.
const excerptBytes, excerptLead = 160, 40

// Search finds the keys that match a pattern, and returns the last response.
func (s *Scan) Search(r *admin.SearchRequest) (proto.Message, error) {
	if !r.Keys && !r.Values {
		return nil, invalid("a search needs keys, values or both")
	}
	f := &search{Scan: s, request: r}
	s.take = f.response
	// Parsing a pattern can be expensive, too. A stream has a slot after its first response.
	err := s.stream.Send(f.response())
	if err != nil {
		return nil, err
	}
	f.pattern, err = compile(r.Pattern, s.spend)
	if err != nil {
		return nil, err
	}
	err = s.walk(nil, s.it.NextKey, f.visit)
	return f.response(), err
}

type search struct {
	*Scan
	request        *admin.SearchRequest
	pattern        *pattern
	matches        []*admin.Match
	scanned, found int64
	more           bool
}

func (s *search) visit(key []byte, _ int64, deleted bool) error {
	if deleted {
		return nil
	}
	s.scanned++
	m, err := s.match(key)
	if m == nil {
		return err
	}
	s.found++
	if s.request.Limit > 0 && s.found > s.request.Limit {
		s.more = true
		return errLimit
	}
	s.matches = append(s.matches, m)
	s.unsent += itemBytes + len(m.Key) + len(m.Excerpt)
	return nil
}

// match returns nil if the current key does not match.
func (s *search) match(key []byte) (*admin.Match, error) {
	if s.request.Values {
		record, err := s.record()
		if err != nil {
			return nil, err
		}
		at, err := s.pattern.find(record.Value())
		if err != nil {
			return nil, err
		}
		if at != nil {
			return &admin.Match{Key: bytes.Clone(key), Excerpt: excerpt(record.Value(), at[0])}, nil
		}
	}
	if !s.request.Keys {
		return nil, nil
	}
	if at, err := s.pattern.find(key[s.request.NamespaceLength:]); at == nil || err != nil {
		return nil, err
	}
	return &admin.Match{Key: bytes.Clone(key)}, nil
}

func (s *search) response() proto.Message {
	r := &admin.SearchResponse{Revision: s.revision, ScannedKeys: s.scanned, Matches: s.matches, More: s.more}
	s.matches = nil
	return r
}

// excerpt copies a short value, or the part of a long one around an offset, without
// splitting a character.
func excerpt(value []byte, at int) []byte {
	if len(value) <= excerptBytes {
		return bytes.Clone(value)
	}
	from := max(at-excerptLead, 0)
	to := min(from+excerptBytes, len(value))
	for range utf8.UTFMax - 1 {
		if from > 0 && !utf8.RuneStart(value[from]) {
			from++
		}
		if to < len(value) && !utf8.RuneStart(value[to]) {
			to--
		}
	}
	return bytes.Clone(value[from:to])
}
