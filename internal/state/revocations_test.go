// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func setIn(bucket string) []byte {
	return LedgerCommand(time.Unix(1, 0), []Op{{Bucket: bucket, Key: []byte("1"), Value: []byte("v")}})
}

func putVerified(version uint64) []byte {
	return PutCommand(Identity{Name: "alice", Revocations: version}, &pb.PutRequest{Key: []byte("k")})
}

func TestRevocations_RefuseCommandsThatWereVerifiedBefore(t *testing.T) {
	m := machineOfFormat(t, revocationFormat)
	before := m.Revocations().Version
	steps := []struct {
		command []byte
		want    error
	}{
		{setIn("pki/x509_certs"), nil},
		{putVerified(before), nil},
		{setIn("pki/revoked_x509_certs"), nil},
		{putVerified(before), ErrRevocationsChanged},
		{putVerified(before + 1), nil},
		{setIn("pki/revoked-outside"), nil},
		{putVerified(before + 1), ErrRevocationsChanged},
		{WithoutRevocations(putVerified(before)), nil},
	}
	var commands [][]byte
	for _, s := range steps {
		commands = append(commands, s.command)
	}
	for i, result := range mustApply(t, m, 2, commands...) {
		if _, err := ParseResult(result); !errors.Is(err, steps[i].want) {
			t.Errorf("step %d: %v, want %v", i, err, steps[i].want)
		}
	}
	if revision := m.Store().Revision(); revision != 4 {
		t.Errorf("revision %d after three puts", revision)
	}
	applied := m.Revocations()
	if err := m.reload(); err != nil { // as after a restart or a checkpoint
		t.Fatal(err)
	}
	if loaded := m.Revocations(); loaded == applied || loaded.Version != before+2 || applied.Version != before+2 {
		t.Errorf("version %d, and %d after a reload; want %d and another pointer", applied.Version, loaded.Version, before+2)
	}
}

// Older members apply the same entries, and must end with the same tables.
func TestRevocations_AreNotStoredBeforeTheirFormat(t *testing.T) {
	m := machineOfFormat(t, revocationFormat-1)
	before := m.Revocations()
	results := mustApply(t, m, 2, setIn("pki/revoked_x509_certs"), putVerified(before.Version))
	if _, err := ParseResult(results[1]); !errors.Is(err, ErrFormat) {
		t.Errorf("a command with a version: %v", err)
	}
	if stored, err := m.Store().Get(tableMeta, metaRevocations); stored != nil || err != nil {
		t.Errorf("stored %x, %v", stored, err)
	}
	if m.Revocations() == before {
		t.Error("readers do not learn of the revocation")
	}
}

func TestWithoutRevocations_KeepsTheRestOfACompressedCommand(t *testing.T) {
	m := machineOfFormat(t, revocationFormat)
	id := Identity{Name: "alice", Revision: 3, Issuer: "CA", Revocations: 300}
	value := compressiblePut(4096).Value
	command := Compress(PutCommand(id, &pb.PutRequest{Key: []byte("k"), Value: value}))
	stripped := WithoutRevocations(command)
	id.Revocations = 0
	if _, got, _, err := splitCommand(stripped); got != id || err != nil || len(stripped) >= len(value) {
		t.Errorf("%+v, %v, %d bytes", got, err, len(stripped))
	}
	if !SafeFromRevocations(command) || SafeFromRevocations(stripped) {
		t.Error("only the command with a version is safe")
	}
	mustApply(t, m, 2, stripped)
	r, err := m.Range(Identity{}, &pb.RangeRequest{Key: []byte("k")}, nil)
	if err != nil || len(r.Records) != 1 || !bytes.Equal(r.Records[0].Value(), value) {
		t.Errorf("the value was not stored: %v", err)
	}
}
