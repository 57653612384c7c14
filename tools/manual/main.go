// SPDX-License-Identifier: Apache-2.0

// Command manual generates documentation from the commands, flags, settings, metrics
// and .proto files of the programs, so that it is always complete. A test fails if the
// text that is added here does not match them, or if a generated page is stale.
//
//	manual -o ROOT -version VERSION -commit COMMIT -epoch SECONDS
//
// writes the manual pages, the configuration file and the shell completion scripts to
// ROOT/usr/share and ROOT/etc, as in the packages. The output is reproducible.
//
//	go generate ./tools/manual
//
// writes the generated pages of docs/reference and the Helm chart's list of settings,
// which are checked in.
package main

//go:generate go run . -reference ../..
//go:generate go test ../../daemon/settings -update

import (
	"bytes"
	"compress/gzip"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cleatd/cleat/ctl"
	"github.com/cleatd/cleat/daemon/command"
)

// build identifies the programs that the pages describe.
type build struct {
	version string
	commit  string
	date    time.Time
}

func main() {
	root := flag.String("o", "", "write below this `DIR`")
	version := flag.String("version", "", "the programs' version")
	commit := flag.String("commit", "", "the commit that they are made of")
	epoch := flag.Int64("epoch", 0, "the pages' date in `SECONDS` since 1970")
	checkout := flag.String("reference", "", "instead, update docs/reference of the checkout in `DIR`")
	flag.Parse()
	var err error
	switch {
	case *checkout != "" && flag.NFlag() == 1 && flag.NArg() == 0:
		err = writeReference(*checkout)
	case *checkout != "" || *root == "" || *version == "" || *commit == "" || *epoch <= 0 || flag.NArg() > 0:
		flag.Usage()
		os.Exit(2)
	default:
		err = write(*root, build{*version, *commit, time.Unix(*epoch, 0).UTC()})
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "manual: %v\n", err)
		os.Exit(1)
	}
}

func write(root string, b build) error {
	files := map[string][]byte{"etc/cleat/cleatd.toml": []byte(configFile())}
	pages, err := allPages(b)
	if err != nil {
		return err
	}
	for _, p := range pages {
		files[fmt.Sprintf("usr/share/man/man%d/%s.%d.gz", p.section, p.name, p.section)] = compress(p.roff(b))
	}
	if err := addCompletions(files); err != nil {
		return err
	}
	return writeFiles(root, files)
}

func writeFiles(root string, files map[string][]byte) error {
	for name, content := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(path, content, 0o644); err != nil {
			return err
		}
	}
	return nil
}

func allPages(b build) ([]page, error) {
	daemon := command.Build{Version: b.version, Commit: b.commit}.App()
	daemon.Setup()
	tool := ctl.App()
	tool.Setup()
	pages := append(daemonPages(daemon), settingsPage())
	return append(pages, toolPages(tool)...), nil
}

// compress is gzip -9n: no name, no time.
func compress(text string) []byte {
	var out bytes.Buffer
	w, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	if err != nil {
		panic(err) // the level is a constant
	}
	_, _ = w.Write([]byte(text)) // to memory
	_ = w.Close()
	return out.Bytes()
}

func addCompletions(files map[string][]byte) error {
	for shell, places := range map[string][]string{
		"bash": {"usr/share/bash-completion/completions/cleatctl"},
		"zsh":  {"usr/share/zsh/vendor-completions/_cleatctl", "usr/share/zsh/site-functions/_cleatctl"},
		"fish": {"usr/share/fish/vendor_completions.d/cleatctl.fish"},
	} {
		var script, complaint bytes.Buffer
		if code := ctl.Main([]string{"cleatctl", "completion", shell}, nil, &script, &complaint); code != 0 {
			return fmt.Errorf("completion %s: code %d: %s", shell, code, &complaint)
		}
		for _, place := range places {
			files[place] = script.Bytes()
		}
	}
	files["usr/share/bash-completion/completions/cleatd"] = []byte(daemonCompletion())
	return nil
}
