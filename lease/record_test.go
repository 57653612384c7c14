// SPDX-License-Identifier: Apache-2.0

package lease

import (
	"fmt"
	"maps"
	"strings"
	"testing"
)

// Existing disks contain records of this format.
func TestRecord_FormatIsStable(t *testing.T) {
	d := newDisk()
	table := load(t, d)
	must(t, table.Grant(d, 0x0102, 60, 300, ""))
	must(t, table.Checkpoint(d, Ref{0x0102, 300}, 30))
	must(t, table.Attach(d, 0x0102, []byte("key")))
	must(t, table.Grant(d, 0x0103, 60, 300, "app"))
	must(t, table.Checkpoint(d, Ref{0x0103, 300}, 30))
	want := map[string]string{
		"l\x00\x00\x00\x00\x00\x00\x01\x02":    "\x01\x78\x3c\xac\x02",
		"l\x00\x00\x00\x00\x00\x00\x01\x03":    "\x02\x78\x3c\xac\x02app",
		"a\x00\x00\x00\x00\x00\x00\x01\x02key": "\x01",
	}
	if !maps.Equal(d.records, want) {
		t.Errorf("records %q, want %q", d.records, want)
	}
}

func TestRecord_CorruptIsNamed(t *testing.T) {
	key := "l\x00\x00\x00\x00\x00\x00\x01\x02"
	for name, test := range map[string]struct {
		key, value string
		want       error
	}{
		"empty":           {key, "", errCorrupt},
		"version zero":    {key, "\x00\x78\x3c\xac\x02", errCorrupt},
		"newer version":   {key, "\x03\x78\x3c\xac\x02", ErrFormat},
		"owner missing":   {key, "\x02\x78\x3c\xac\x02", errCorrupt},
		"cut off":         {key, "\x01\x78\x3c", errCorrupt},
		"granted by none": {key, "\x01\x78\x3c\x00", errCorrupt},
		"too long":        {key, "\x01\x78\x3c\xac\x02\x00", errCorrupt},
		"endless number":  {key, "\x01" + strings.Repeat("\xff", 12), errCorrupt},
		"key of 8 bytes":  {key[:8], "\x01\x78\x3c\xac\x02", errCorrupt},
		"key of 10 bytes": {key + "x", "\x01\x78\x3c\xac\x02", errCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDisk()
			d.records[test.key] = test.value
			_, err := Load(d, nil)
			wantErr(t, err, test.want)
			if hex := fmt.Sprintf("%x", test.key); !strings.Contains(err.Error(), hex) {
				t.Errorf("%q does not name the record %s", err, hex)
			}
		})
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("l\x00\x00\x00\x00\x00\x00\x01\x02"), []byte("\x01\x78\x3c\xac\x02"))
	f.Add([]byte("l\x00\x00\x00\x00\x00\x00\x01\x02"), []byte("\x02\x78\x3c\xac\x02app"))
	f.Add([]byte("l"), []byte{})
	f.Fuzz(func(t *testing.T, key, value []byte) {
		l, err := decode(key, value)
		if err != nil {
			return
		}
		again, err := decode(leaseKey(l.ID), encode(l))
		if err != nil || again != l {
			t.Errorf("%+v became %+v, %v", l, again, err)
		}
	})
}
