// SPDX-License-Identifier: Apache-2.0

package s3

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

func TestKeys_FromAFile(t *testing.T) {
	want := Keys{"id", "a/secret+=", "token"}
	for _, text := range []string{
		"AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/secret+=\nAWS_SESSION_TOKEN=token\n",
		"\ufeff# for cleat\r\nexport AWS_ACCESS_KEY_ID='id'\r\n\r\nAWS_SECRET_ACCESS_KEY = \"a/secret+=\"\r\nAWS_SESSION_TOKEN=token\r\nAWS_REGION=x",
	} {
		if got, err := ParseKeys([]byte(text)); err != nil || got != want {
			t.Errorf("%q is read as %q, %v", text, []string{got.id, got.secret, got.token}, err)
		}
	}
	for text, want := range map[string]string{
		"":                                    "no keys for the S3 server",
		"the-secret":                          "line 1: expected NAME=value",
		"AWS_ACCESS_KEY_ID='the-secret":       "line 1: the closing quote is missing",
		"AWS_ACCESS_KEY_ID=a the-secret":      "line 1 has more than a plain word after AWS_ACCESS_KEY_ID=",
		"AWS_ACCESS_KEY_ID=the-secret;":       "more than a plain word",
		`AWS_ACCESS_KEY_ID=the-secret\+`:      "more than a plain word",
		`AWS_ACCESS_KEY_ID=the-secret"x"`:     "more than a plain word",
		`AWS_ACCESS_KEY_ID="the-secret\n"`:    "more than a plain word",
		"AWS_ACCESS_KEY_ID=$(cat the-secret)": "line 1 sets AWS_ACCESS_KEY_ID from a variable or a command",
		"AWS_ACCESS_KEY_ID= # none\nAWS_SECRET_ACCESS_KEY=the-secret": "AWS_ACCESS_KEY_ID is missing",
		"AWS_ACCESS_KEY_ID=the-secret":                                "AWS_SECRET_ACCESS_KEY is missing",
		"AWS_SECRET_ACCESS_KEY=the-secret\nAWS_ACCESS_KEY_ID=":        "AWS_ACCESS_KEY_ID is missing",
	} {
		if _, err := ParseKeys([]byte(text)); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "the-secret") {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestKeys_AreReadAsByAShell(t *testing.T) {
	for _, line := range []string{
		`AWS_ACCESS_KEY_ID=id  # new in May`,
		"export\tAWS_ACCESS_KEY_ID=\"id\"\t# it's \"new\"",
		`AWS_ACCESS_KEY_ID=i#d`,
		"AWS_ACCESS_KEY_ID=id\nexport AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY # both",
		`AWS_ACCESS_KEY_ID=#id`,
		`AWS_ACCESS_KEY_ID='i # d' # 'x'`,
		`AWS_ACCESS_KEY_ID='$i\d"'`,
	} {
		text := "AWS_SECRET_ACCESS_KEY=secret\n" + line + "\n"
		want, err := exec.Command("sh", "-c", text+`printf %s "$AWS_ACCESS_KEY_ID"`).Output()
		if err != nil {
			t.Fatal(err)
		}
		if got, err := ParseKeys([]byte(text)); err != nil || got.id != string(want) {
			t.Errorf("%s is read as %q, %v, want %q", line, got.id, err, want)
		}
	}
	// Keys may have characters that are special to a shell.
	got, err := ParseKeys([]byte("NOTE=it's for cleat\nAWS_ACCESS_KEY_ID=i;d&\nAWS_SECRET_ACCESS_KEY=pa$$word"))
	if err != nil || got != (Keys{id: "i;d&", secret: "pa$$word"}) {
		t.Errorf("%q, %q, %v", got.id, got.secret, err)
	}
}

func TestKeys_AreNotPrinted(t *testing.T) {
	k := Keys{"the-id", "the-secret", "the-token"}
	if text := fmt.Sprintf("%v %+v %#v %s %q", k, k, &k, k, []any{k}); strings.Contains(text, "the-") {
		t.Errorf("they are: %s", text)
	}
	if _, err := New(Server{}, Location{Bucket: "backups"}, 1); !errors.Is(err, ErrNoKeys) {
		t.Errorf("without keys: %v", err)
	}
}

func FuzzParseKeys(f *testing.F) {
	f.Add([]byte("export AWS_ACCESS_KEY_ID='id'\nAWS_SECRET_ACCESS_KEY=secret"))
	f.Add([]byte(`AWS_ACCESS_KEY_ID="i\"d" AWS_SECRET_ACCESS_KEY=a\ b; # comment`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if k, err := ParseKeys(raw); err == nil && (k.id == "" || k.secret == "") {
			t.Errorf("%q is read as keys without a value", raw)
		}
	})
}
