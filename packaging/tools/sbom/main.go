// SPDX-License-Identifier: Apache-2.0

// Sbom prints the software bill of materials of a Go program, in CycloneDX's JSON.
// It reads the modules from the build information that Go stores in each program.
//
//	sbom PROGRAM VERSION SECONDS
//
// VERSION is the program's, which Go does not know. SECONDS since 1970 is the time
// that the document gets, so that it depends on its input alone.
package main

import (
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"net/url"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"github.com/CycloneDX/cyclonedx-go"
)

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: sbom PROGRAM VERSION SECONDS")
		os.Exit(2)
	}
	if err := run(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		fmt.Fprintln(os.Stderr, "sbom:", err)
		os.Exit(1)
	}
}

func run(program, version, seconds string) error {
	epoch, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil {
		return err
	}
	text, err := os.ReadFile(program)
	if err != nil {
		return err
	}
	info, err := buildinfo.ReadFile(program)
	if err != nil {
		return err
	}
	bom := cyclonedx.NewBOM()
	main := describeProgram(info, version, text)
	bom.Metadata = &cyclonedx.Metadata{Timestamp: time.Unix(epoch, 0).UTC().Format(time.RFC3339), Component: &main}

	// Vulnerability databases list Go's own packages under this name.
	components := []cyclonedx.Component{library("stdlib", strings.TrimPrefix(info.GoVersion, "go"))}
	for _, m := range info.Deps {
		component, err := describeModule(m)
		if err != nil {
			return err
		}
		components = append(components, component)
	}
	var refs []string
	for _, c := range components {
		refs = append(refs, c.BOMRef)
	}
	bom.Components = &components
	bom.Dependencies = &[]cyclonedx.Dependency{{Ref: main.BOMRef, Dependencies: &refs}}
	encoder := cyclonedx.NewBOMEncoder(os.Stdout, cyclonedx.BOMFileFormatJSON).SetPretty(true).SetEscapeHTML(false)
	return encoder.EncodeVersion(bom, cyclonedx.SpecVersion1_6) // few tools read 1.7
}

func describeProgram(info *debug.BuildInfo, version string, text []byte) cyclonedx.Component {
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	sum := sha256.Sum256(text)
	c := library(info.Main.Path, version)
	c.Type = cyclonedx.ComponentTypeApplication
	c.Name = path.Base(info.Path)
	c.PackageURL += "?goarch=" + settings["GOARCH"] + "&goos=" + settings["GOOS"] + "#" + strings.TrimPrefix(info.Path, info.Main.Path+"/")
	c.BOMRef = c.PackageURL
	c.Hashes = &[]cyclonedx.Hash{{Algorithm: cyclonedx.HashAlgoSHA256, Value: hex.EncodeToString(sum[:])}}
	return c
}

func describeModule(m *debug.Module) (cyclonedx.Component, error) {
	if m.Replace != nil {
		m = m.Replace
	}
	c := library(m.Path, m.Version)
	if m.Sum == "" { // a directory in place of a module
		return c, nil
	}
	// The same sum as in go.sum: SHA-256 of the list of the module's files.
	sum, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(m.Sum, "h1:"))
	if err != nil {
		return c, fmt.Errorf("sum of %s: %w", m.Path, err)
	}
	c.Hashes = &[]cyclonedx.Hash{{Algorithm: cyclonedx.HashAlgoSHA256, Value: hex.EncodeToString(sum)}}
	return c, nil
}

func library(name, version string) cyclonedx.Component {
	id := "pkg:golang/" + name + "@" + url.QueryEscape(version)
	return cyclonedx.Component{BOMRef: id, Type: cyclonedx.ComponentTypeLibrary, Name: name, Version: version, PackageURL: id}
}
