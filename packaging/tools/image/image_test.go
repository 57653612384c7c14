// SPDX-License-Identifier: Apache-2.0

package main

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

// stagedRoot returns a directory with files as packaging/stage.sh makes them.
func stagedRoot(t *testing.T, arch string) string {
	t.Helper()
	root := t.TempDir()
	for _, path := range append(packaged, "usr/share/man/man1/cleatctl.1.gz") {
		path = filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(filepath.Base(path)+" for "+arch), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

// writeTestArchive writes an archive for two architectures.
func writeTestArchive(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "image.tar")
	b := build{"0.1.0~dev.3.gabc", "abc", time.Unix(1767225600, 0).UTC()}
	if err := write(path, b, []string{"amd64=" + stagedRoot(t, "amd64"), "arm64=" + stagedRoot(t, "arm64")}); err != nil {
		t.Fatal(err)
	}
	return path
}

// unpack unpacks a tar file, and returns the headers of its files.
func unpack(t *testing.T, from io.Reader) (dir string, headers map[string]*tar.Header) {
	t.Helper()
	dir, headers = t.TempDir(), map[string]*tar.Header{}
	for r := tar.NewReader(from); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return dir, headers
		}
		if err != nil {
			t.Fatal(err)
		}
		headers[h.Name] = h
		if h.Typeflag == tar.TypeDir {
			continue
		}
		content, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, h.Name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// imagesByArch returns the images that index.json leads to.
func imagesByArch(t *testing.T, path string) map[string]v1.Image {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	dir, _ := unpack(t, f)
	top, err := layout.ImageIndexFromPath(dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := validate.Index(top); err != nil {
		t.Error(err)
	}
	names, err := top.IndexManifest()
	if err != nil || len(names.Manifests) != 1 {
		t.Fatalf("index.json: %+v, %v; want one name", names, err)
	}
	all, err := top.ImageIndex(names.Manifests[0].Digest)
	if err != nil {
		t.Fatal(err)
	}
	list, err := all.IndexManifest()
	if err != nil {
		t.Fatal(err)
	}
	images := map[string]v1.Image{}
	for _, d := range list.Manifests {
		images[d.Platform.Architecture], err = all.Image(d.Digest)
		if err != nil {
			t.Fatal(err)
		}
	}
	return images
}

func TestArchive_HasAnImageForEachArchitecture(t *testing.T) {
	images := imagesByArch(t, writeTestArchive(t))
	if len(images) != 2 {
		t.Fatalf("%d images, want 2", len(images))
	}
	for arch, image := range images {
		config, err := image.ConfigFile()
		if err != nil {
			t.Fatal(err)
		}
		if config.Architecture != arch || config.Config.User != "65532:65532" {
			t.Errorf("%s: the image is for %s and runs as %q", arch, config.Architecture, config.Config.User)
		}
		layers, err := image.Layers()
		if err != nil || len(layers) != 1 {
			t.Fatalf("%s: %d layers, %v", arch, len(layers), err)
		}
		content, err := layers[0].Uncompressed()
		if err != nil {
			t.Fatal(err)
		}
		dir, headers := unpack(t, content)
		if program, err := os.ReadFile(filepath.Join(dir, "usr/bin/cleatd")); string(program) != "cleatd for "+arch {
			t.Errorf("%s: cleatd is %q, %v", arch, program, err)
		}
		if h := headers["usr/bin/cleatd"]; h.Mode != 0o755 || h.Uid != 0 {
			t.Errorf("%s: cleatd has mode %o and user %d", arch, h.Mode, h.Uid)
		}
		if h := headers["var/lib/cleat/"]; h.Mode != 0o700 || h.Uid != uid {
			t.Errorf("%s: the data directory has mode %o and user %d", arch, h.Mode, h.Uid)
		}
		if headers["usr/share/man/man1/cleatctl.1.gz"] != nil {
			t.Errorf("%s: it has a manual page", arch)
		}
	}
}

// Docker without containerd's image store reads manifest.json only.
func TestArchive_NamesEachArchitectureForOldDocker(t *testing.T) {
	path := writeTestArchive(t)
	images := imagesByArch(t, path)
	manifest, err := tarball.LoadManifest(func() (io.ReadCloser, error) { return os.Open(path) })
	if err != nil || len(manifest) != 2 {
		t.Fatalf("%d images, %v", len(manifest), err)
	}
	for i, want := range []struct{ arch, tag string }{{"amd64", "cleat:0.1.0-dev.3.gabc"}, {"arm64", "cleat:0.1.0-dev.3.gabc-arm64"}} {
		digest, err := images[want.arch].ConfigName()
		if err != nil {
			t.Fatal(err)
		}
		if d := manifest[i]; !slices.Equal(d.RepoTags, []string{want.tag}) || !strings.HasSuffix(d.Config, digest.Hex) || len(d.Layers) != 1 {
			t.Errorf("image %d is %+v, want %s with the configuration %s", i, d, want.tag, digest.Hex)
		}
	}
}

func TestArchive_IsReproducible(t *testing.T) {
	one, err := os.ReadFile(writeTestArchive(t))
	if err != nil {
		t.Fatal(err)
	}
	other, err := os.ReadFile(writeTestArchive(t))
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(one, other) {
		t.Error("two builds of the same files differ")
	}
}
