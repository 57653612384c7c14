// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"encoding/json"
	"testing"
)

func TestRun_MeasuresEachKindOfWrite(t *testing.T) {
	var out bytes.Buffer
	if err := run(t.TempDir(), 300, 600, &out); err != nil {
		t.Fatal(err)
	}
	var results []result
	if err := json.Unmarshal(out.Bytes(), &results); err != nil || len(results) != 3 {
		t.Errorf("it has printed %s (%v)", &out, err)
	}
}
