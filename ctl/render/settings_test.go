// SPDX-License-Identifier: Apache-2.0

package render

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/cleatd/cleat/internal/durable"
)

func save(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// Notepad and PowerShell save settings in these forms.
func TestSettings_HoweverTheFileWasSaved(t *testing.T) {
	dir := t.TempDir()
	save(t, filepath.Join(dir, "a.tmpl"), "é")
	text := "# é\r\nsource = \"a.tmpl\"\r\nfile = \"" + dir + "/a\"\r\ncheck = \"test {}\"\r\nrun = \"true\"\r\nmode = \"0640\"\r\nowner = \"0\"\r\n"
	var little strings.Builder
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		little.Write([]byte{byte(unit), byte(unit >> 8)})
	}
	for name, saved := range map[string]string{"plain": text, "mark": "\ufeff" + text, "UTF-16": little.String()} {
		path := filepath.Join(dir, "a.toml")
		save(t, path, saved)
		f, err := ReadSettings(path)
		if err != nil || f.Template == nil {
			t.Errorf("%s: %v", name, err)
		}
		f.Template = nil
		if want := (File{Path: dir + "/a", Check: "test {}", Run: "true", Mode: 0o640, Owner: durable.Owner{}, keepGroup: true}); f != want {
			t.Errorf("%s: %+v, want %+v", name, f, want)
		}
	}
}

func TestSettings_ErrorsSayWhatToWrite(t *testing.T) {
	dir := t.TempDir()
	save(t, filepath.Join(dir, "a.tmpl"), "")
	save(t, filepath.Join(dir, "bad.tmpl"), "\n{{bad}}")
	good := "source = \"a.tmpl\"\nfile = \"" + dir + "/a\"\n"
	for text, want := range map[string]string{
		"":                        `source = "TEMPLATE" and file = "FILE" are needed`,
		"a b":                     "line 1: ",
		"[template]\nsrc = 1":     "remove the line [template]",
		`dest = "/a"`:             `unknown setting "dest": write file`,
		`color = "/a"`:            `unknown setting "color": use source, file`,
		good + "mode = 640":       `octal digits in quotes, such as "0640"`,
		good + "mode = 420":       `octal digits in quotes`,
		good + "owner = 0":        `write owner = "0"`,
		good + `run = ["a", "b"]`: `write run = "VALUE"`,
		good + `group = "adm"`:    `write owner = "USER:GROUP"`,
		good + `owner = "0:!"`:    `group "!" does not exist`,
		good + `mode = "rw"`:      `the mode "rw" is not an octal number`,
		good + `mode = "7777"`:    `the mode "7777" is not an octal number`,
		good + `owner = "!"`:      `user "!" does not exist`,
		good + `check = "true"`:   "has no {}",
		`source = "a.tmpl"` + "\n" + `file = "a"`:    "not an absolute path",
		`source = "none"` + "\n" + `file = "/a"`:     "/none: no such file",
		`source = "bad.tmpl"` + "\n" + `file = "/a"`: `/bad.tmpl:2: function "bad" not defined`,
	} {
		path := filepath.Join(dir, "a.toml")
		save(t, path, text)
		if _, err := ReadSettings(path); err == nil || !strings.HasPrefix(err.Error(), path+": ") || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", text, err, want)
		}
	}
}

func TestSettings_AcceptOctalModes(t *testing.T) {
	dir := t.TempDir()
	save(t, filepath.Join(dir, "a.tmpl"), "")
	for _, mode := range []string{`0o640`, `"0o640"`, `"640"`, `'0640'`} {
		f, err := parseSettings(dir, []byte("source = 'a.tmpl'\nfile = '"+dir+"/a'\nmode = "+mode))
		if err != nil || f.Mode != 0o640 {
			t.Errorf("%s: %v, %v", mode, f.Mode, err)
		}
	}
}

// One mistake does not keep the other files from being rendered.
func TestDir_ReturnsTheFilesWithoutMistakes(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a[b]")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	save(t, filepath.Join(dir, "a.tmpl"), "")
	for name, file := range map[string]string{"1": "one", "2": "two", "3": "one"} {
		save(t, filepath.Join(dir, name+".toml"), "source = \"a.tmpl\"\nfile = \""+dir+"/"+file+"\"\n")
	}
	save(t, filepath.Join(dir, "4.toml"), "")
	files, err := ReadFolder(dir)
	if len(files) != 2 || err == nil || strings.Count(err.Error(), "\n") != 1 || !strings.Contains(err.Error(), "3.toml: "+dir+"/1.toml writes "+dir+"/one already") {
		t.Errorf("%+v, %v", files, err)
	}
	if _, err := ReadFolder(dir + "/none"); err == nil || !strings.Contains(err.Error(), "create it") {
		t.Errorf("without the folder: %v", err)
	}
}

func FuzzSettings(f *testing.F) {
	f.Add([]byte("source = \"a\"\nfile = \"/none/a\"\nmode = \"0640\""))
	f.Add([]byte("[[a]]\nb = 1979-05-27"))
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, raw []byte) {
		if file, err := parseSettings(dir, raw); err == nil && (file.Template == nil || !filepath.IsAbs(file.Path)) {
			t.Errorf("%q: %+v", raw, file)
		}
	})
}
