// SPDX-License-Identifier: Apache-2.0

package state

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
)

// A recovery, a restore and a take-over continue a history under another cluster ID. Keys and
// revisions cannot prove that to a client: a new cluster may have the same ones, and a restore
// may hide a loss behind a raised revision. So each of the three records where it comes from.
//
//	lineageBucket <ID of a former cluster> -> the last of its revisions that was kept
const lineageBucket = "lineage"

// lineageFormat is the format from which a take-over writes that record. A recovery needs none,
// because only one member ever applies its command: the log is empty afterwards.
const lineageFormat = 9

// Lineage has the clusters whose history a state continues, by ID. The value is the revision up
// to which the state has, or has compacted, all changes of that cluster. After a recovery, the
// last of those may be entries that the cluster never committed.
type Lineage map[uint64]int64

// Lineage returns the former clusters, this one, and the source that it follows.
func (v View) Lineage() (Lineage, error) {
	lineage := Lineage{}
	prefix := ledgerKey(lineageBucket, nil)
	err := v.Scan(tableLedger, prefix, func(key, raw []byte) error {
		_, value, err := decodeItem(raw)
		if err == nil && !lineage.Decode(key[len(prefix):], value) {
			err = fmt.Errorf("state: malformed ledger item %q", key)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	own, err := readClusterID(v)
	if err != nil {
		return nil, err
	}
	source, err := readPresentSource(v)
	if err != nil {
		return nil, err
	}
	lineage[own], lineage[source] = v.Revision(), v.Revision()
	delete(lineage, 0)
	return lineage, nil
}

// Limit lowers all revisions that are above the given one.
func (l Lineage) Limit(revision int64) {
	for cluster, kept := range l {
		l[cluster] = min(kept, revision)
	}
}

// Encode calls put with the stored form of each entry. An error from put stops it.
func (l Lineage) Encode(put func(key, value []byte) error) error {
	for _, cluster := range slices.Sorted(maps.Keys(l)) {
		if err := put(sourceKey(cluster), binary.BigEndian.AppendUint64(nil, uint64(l[cluster]))); err != nil {
			return err
		}
	}
	return nil
}

// Decode adds an entry from [Lineage.Encode], or returns false if it is malformed.
func (l Lineage) Decode(key, value []byte) bool {
	if len(key) != 8 || len(value) != 8 {
		return false
	}
	l[binary.BigEndian.Uint64(key)] = int64(binary.BigEndian.Uint64(value))
	return true
}

// LoadLineage records the lineage of a restored snapshot, under the conditions of [Machine.LoadLedger].
func (m *Machine) LoadLineage(l Lineage) error {
	return m.LoadLedger(func(add func(LedgerItem) error) error {
		return l.Encode(func(key, value []byte) error {
			return add(LedgerItem{Bucket: lineageBucket, Key: key, Value: value})
		})
	})
}

// recordAncestor records that the state has all changes of a cluster up to the present
// revision, and will get no later ones. read returns the ID of that cluster, or zero.
func (a *applier) recordAncestor(read func(scanner) (uint64, error)) error {
	cluster, err := read(a.batch)
	if err != nil || cluster == 0 {
		return err
	}
	return Lineage{cluster: a.revision()}.Encode(func(key, value []byte) error {
		return a.ledgerSet(Op{Bucket: lineageBucket, Key: key, Value: value})
	})
}

func readClusterID(s scanner) (id uint64, err error) {
	err = s.Scan(tableMeta, metaCluster, func(_, value []byte) error {
		if len(value) != 8 {
			return fmt.Errorf("state: cluster id of %d bytes", len(value))
		}
		id = binary.BigEndian.Uint64(value)
		return nil
	})
	return id, err
}

// readPresentSource returns the ID that the source has now, or zero if there is none.
func readPresentSource(s scanner) (uint64, error) {
	source, err := readSource(s)
	if err != nil || source == 0 {
		return 0, err
	}
	err = s.Scan(tableLedger, ledgerKey(successorBucket, sourceKey(source)), func(_, raw []byte) error {
		_, successor, err := decodeItem(raw)
		if len(successor) == 8 {
			source = binary.BigEndian.Uint64(successor)
		}
		return err
	})
	return source, err
}
