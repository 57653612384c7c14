// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"iter"
	"slices"
	"strings"

	"github.com/RaduBerinde/btreemap"
)

// table contains users or roles by name, in a copy-on-write B-tree. A clone shares its nodes
// with the original, so a change copies one path of the tree instead of all entries.
type table[V any] struct{ *btreemap.BTreeMap[string, V] }

// tableDegree is small because a change copies whole nodes.
const tableDegree = 8

func newTable[V any]() table[V] {
	return table[V]{btreemap.New[string, V](tableDegree, strings.Compare)}
}

// clone may run concurrently with reads of t, but not with another clone of it.
func (t table[V]) clone() table[V] { return table[V]{t.Clone()} }

func (t table[V]) lookup(name string) (V, bool) {
	_, v, known := t.Get(name)
	return v, known
}

// known returns those of the names that the table has.
func (t table[V]) known(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !t.Has(name) })
}

// all yields the entries, sorted by name.
func (t table[V]) all() iter.Seq2[string, V] {
	return t.Ascend(btreemap.Min[string](), btreemap.Max[string]())
}

func (t table[V]) names() (names []string) {
	for name := range t.all() {
		names = append(names, name)
	}
	return names
}

func (t table[V]) values() (values []V) {
	for _, v := range t.all() {
		values = append(values, v)
	}
	return values
}
