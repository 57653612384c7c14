// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cleatd/cleat/internal/state"
)

// The content of a piece, before compression. Numbers are varints.
//
//	magic, version
//	entry…    index, term, number of commands, each with its length
//	0, the digest before, the digest after, the revision after or 0
//
// Entries without commands are left out.
const (
	pieceMagic   = "cleat log"
	pieceVersion = 1
)

// PieceBytes is the size at which a piece ends, with the entry that exceeds it.
const PieceBytes = 8 << 20

// Piece is a part of the log.
type Piece struct {
	Entries       []state.Entry
	Before, After uint32 // the digests
	Revision      int64  // after it; zero if it was cut for its size
}

func (p *Piece) encode() []byte {
	size := 64 // for what surrounds the entries
	for _, e := range p.Entries {
		size += 3 * binary.MaxVarintLen64
		for _, c := range e.Commands {
			size += protowire.SizeBytes(len(c))
		}
	}
	b := append(append(make([]byte, 0, size), pieceMagic...), pieceVersion)
	add := func(numbers ...uint64) {
		for _, n := range numbers {
			b = binary.AppendUvarint(b, n)
		}
	}
	for _, e := range p.Entries {
		add(e.Index, e.Term, uint64(len(e.Commands)))
		for _, c := range e.Commands {
			b = protowire.AppendBytes(b, c)
		}
	}
	add(0, uint64(p.Before), uint64(p.After), uint64(p.Revision))
	return b
}

var errMalformed = errors.New("it is malformed")

// decodePiece returns commands that share b's memory.
func decodePiece(b []byte) (p Piece, err error) {
	b, isPiece := bytes.CutPrefix(b, []byte(pieceMagic))
	number := func() uint64 {
		n, size := binary.Uvarint(b)
		if size <= 0 {
			err = errMalformed
			return 0
		}
		b = b[size:]
		return n
	}
	if version := number(); !isPiece || err != nil {
		return p, errMalformed
	} else if version != pieceVersion {
		return p, fmt.Errorf("%w: the piece has version %d", state.ErrFormat, version)
	}
	for index := number(); index != 0; index = number() {
		e := state.Entry{Index: index, Term: number(), Unawaited: func([]byte) bool { return true }}
		for range number() {
			c, size := protowire.ConsumeBytes(b)
			if size < 0 {
				return p, errMalformed
			}
			e.Commands, b = append(e.Commands, c), b[size:]
		}
		p.Entries = append(p.Entries, e)
	}
	p.Before, p.After, p.Revision = uint32(number()), uint32(number()), int64(number())
	if len(b) > 0 {
		return p, errMalformed
	}
	return p, err
}
