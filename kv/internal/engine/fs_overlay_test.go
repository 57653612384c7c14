// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"bytes"
	"testing"

	"github.com/cockroachdb/pebble/v2/record"
)

// Whichever bit of a manifest is flipped, all its versions are found.
func FuzzManifestVersions(f *testing.F) {
	f.Add([]byte("an edit"), uint(33))
	f.Add([]byte("an edit"), uint(200))
	f.Fuzz(func(t *testing.T, edit []byte, bit uint) {
		versionEnds(bytes.Clone(edit))
		var manifest bytes.Buffer
		w := record.NewWriter(&manifest)
		for range 3 {
			_, _ = w.WriteRecord(edit[:min(len(edit), 100)]) // to memory
		}
		data := bytes.Clone(manifest.Bytes())
		data[bit/8%uint(len(data))] ^= 1 << (bit % 8)
		if ends := versionEnds(data); len(ends) != 2 || ends[1] != int64(len(data)) || !bytes.Equal(data, manifest.Bytes()) {
			t.Errorf("versions end at %d of %d bytes", ends, len(data))
		}
	})
}
