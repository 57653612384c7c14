// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strconv"
	"time"
)

const timestampBytes = 16

// timestamped returns a value that begins with a time.
func timestamped(at time.Time, size int) string {
	return fmt.Sprintf("%0*x", timestampBytes, at.UnixNano()) + valueOf(size-timestampBytes)
}

func timestampOf(value []byte) (time.Time, error) {
	if len(value) < timestampBytes {
		return time.Time{}, fmt.Errorf("the value %q has no timestamp", value)
	}
	ns, err := strconv.ParseInt(string(value[:timestampBytes]), 16, 64)
	return time.Unix(0, ns), err
}
