// SPDX-License-Identifier: Apache-2.0

package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/partial"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// The archive has the files that `docker save` writes:
//
//	oci-layout, index.json   the image for all architectures
//	manifest.json            the same for Docker without containerd's image store
//	blobs/sha256/            what both refer to
//
// manifest.json cannot name architectures. The first has the plain tag there, the
// others have theirs appended.

// name is the name of the image, without a registry.
const name = "cleat"

// tag returns the version as a tag, in which some characters are not allowed.
func (b build) tag() string { return strings.NewReplacer("~", "-", "+", "-").Replace(b.version) }

// writeArchive writes an archive with the images.
func (b build) writeArchive(w io.Writer, images []v1.Image) error {
	t := tar.NewWriter(w)
	a := archive{Writer: t, build: b}
	all := mutate.IndexMediaType(empty.Index, types.OCIImageIndex)
	var legacy tarball.Manifest
	for i, image := range images {
		d, err := a.writeImage(image)
		if err != nil {
			return err
		}
		if i > 0 {
			d.RepoTags[0] += "-" + d.arch
		}
		legacy = append(legacy, d.Descriptor)
		all = mutate.AppendManifests(all, mutate.IndexAddendum{Add: image, Descriptor: v1.Descriptor{
			Platform: &v1.Platform{OS: "linux", Architecture: d.arch},
		}})
	}
	raw, err := all.RawManifest()
	if err != nil {
		return err
	}
	if _, err := a.writeBlob(raw); err != nil {
		return err
	}
	named, err := partial.Descriptor(all)
	if err != nil {
		return err
	}
	named.Annotations = map[string]string{
		"org.opencontainers.image.ref.name": b.tag(),
		"io.containerd.image.name":          "docker.io/library/" + name + ":" + b.tag(), // how Docker and podman store a name without a registry
	}
	if err := a.writeJSON("index.json", v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex, Manifests: []v1.Descriptor{*named}}); err != nil {
		return err
	}
	if err := a.writeJSON("manifest.json", legacy); err != nil {
		return err
	}
	if err := a.writeJSON("oci-layout", map[string]string{"imageLayoutVersion": "1.0.0"}); err != nil {
		return err
	}
	return t.Close()
}

type archive struct {
	*tar.Writer
	build
}

// legacyImage is an image in manifest.json.
type legacyImage struct {
	tarball.Descriptor
	arch string
}

// writeImage writes the blobs of an image.
func (a archive) writeImage(image v1.Image) (d legacyImage, err error) {
	config, err := image.ConfigFile()
	if err != nil {
		return d, err
	}
	d.arch, d.RepoTags = config.Architecture, []string{name + ":" + a.tag()}
	layers, err := image.Layers()
	if err != nil {
		return d, err
	}
	for _, layer := range layers {
		compressed, err := layer.Compressed()
		if err != nil {
			return d, err
		}
		content, err := io.ReadAll(compressed)
		if err != nil {
			return d, err
		}
		path, err := a.writeBlob(content)
		if err != nil {
			return d, err
		}
		d.Layers = append(d.Layers, path)
	}
	raw, err := image.RawConfigFile()
	if err != nil {
		return d, err
	}
	d.Config, err = a.writeBlob(raw)
	if err != nil {
		return d, err
	}
	raw, err = image.RawManifest()
	if err != nil {
		return d, err
	}
	_, err = a.writeBlob(raw)
	return d, err
}

// writeBlob writes a blob and returns its path.
func (a archive) writeBlob(content []byte) (path string, err error) {
	hash, _, err := v1.SHA256(bytes.NewReader(content))
	if err != nil {
		return "", err
	}
	path = fmt.Sprintf("blobs/%s/%s", hash.Algorithm, hash.Hex)
	return path, a.writeFile(a.Writer, path, content, 0o644, 0)
}

func (a archive) writeJSON(path string, content any) error {
	raw, err := json.Marshal(content)
	if err != nil {
		return err
	}
	return a.writeFile(a.Writer, path, raw, 0o644, 0)
}
