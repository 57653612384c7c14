// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"testing"
	"time"
)

func TestCommand_ContainsTheIdentity(t *testing.T) {
	for _, id := range []Identity{
		{}, {Root: true}, {Name: "alice"}, {Name: "alice", Revision: 300}, {Root: true, Name: "root", Revision: 1},
		{Name: "alice", Issuer: "CA"}, {Name: "alice", Revision: 300, Issuer: "CA"},
	} {
		k, got, body, err := splitCommand(append(appendPrefix(nil, kindPut, id), "body"...))
		if k != kindPut || got != id || string(body) != "body" || err != nil {
			t.Errorf("%+v became %+v with %q, %v", id, got, body, err)
		}
	}
}

func TestCommand_HasAnIssuerOnlyInItsFormat(t *testing.T) {
	r := compressiblePut(4 << 10)
	plain, issued := PutCommand(Identity{Name: "alice"}, r), PutCommand(Identity{Name: "alice", Issuer: "CA"}, r)
	old, m := machineOfFormat(t, issuerFormat-1), machineOfFormat(t, issuerFormat)
	for _, command := range [][]byte{issued, Compress(issued)} {
		if _, err := ParseResult(mustApply(t, old, old.AppliedIndex()+1, command)[0]); !errors.Is(err, ErrFormat) {
			t.Errorf("%d bytes in the older format: %v", len(command), err)
		}
	}
	command := Compress(issued)
	mustFollow(t, m, command)
	if got, err := m.Origins(time.Time{}).Of(2); err != nil || got.Issuer != "CA" || len(command) > len(plain)/2 {
		t.Errorf("%+v, %v from %d of %d bytes", got, err, len(command), len(plain))
	}
}

func FuzzCommandPrefix(f *testing.F) {
	f.Add(appendPrefix(nil, kindPut, Identity{Name: "alice", Revision: 300}))
	f.Add(appendPrefix(nil, kindPut, Identity{Name: "alice", Revision: 300, Issuer: "CA"}))
	f.Add([]byte{issuerFormat, byte(kindPut), flagIssuer, 0, 2, 'C'})
	f.Add(put("a", "1"))
	f.Fuzz(func(t *testing.T, c []byte) {
		k, id, body, err := splitCommand(c)
		if err != nil {
			if !errors.Is(err, ErrCommand) {
				t.Errorf("%v is not ErrCommand", err)
			}
			return
		}
		again, same, rest, err := splitCommand(append(appendPrefix(nil, k, id), body...))
		if again != k || same != id || !bytes.Equal(rest, body) || err != nil {
			t.Errorf("%d %+v became %d %+v, %v", k, id, again, same, err)
		}
	})
}
