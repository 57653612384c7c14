// SPDX-License-Identifier: Apache-2.0

package terminal

import (
	"io"
	"strings"
	"testing"
)

func TestTextInput_RemovesMarksAndDecodesUTF16(t *testing.T) {
	for input, want := range map[string]string{
		"": "", "\n": "\n", "plain": "plain", "\xef\xbb\xbfé\r\n": "é\r\n", "\xff\xfea\x00\n\x00": "a\n", "\xfe\xff\x00a\x00\n": "a\n", "\xf0\x9f\x98\x80": "😀", "\xffx": "\xffx",
	} {
		if got, err := io.ReadAll(&TextInput{Input: strings.NewReader(input)}); err != nil || string(got) != want {
			t.Errorf("%q was read as %q, %v, want %q", input, got, err, want)
		}
	}
}

// On a terminal, the answer to an empty line must not wait for the next line.
func TestTextInput_DoesNotWaitForMoreThanALine(t *testing.T) {
	in, out := io.Pipe()
	defer out.Close()
	go func() { _, _ = out.Write([]byte("\n")) }()
	if n, err := (&TextInput{Input: in}).Read(make([]byte, 9)); n != 1 || err != nil {
		t.Errorf("read %d bytes, %v", n, err)
	}
}
