// SPDX-License-Identifier: Apache-2.0

package main

import (
	"archive/tar"
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// uid is the ID of the user and the group cleat. Kubernetes accepts only a number as
// proof that a program does not run as root.
const uid = 65532

// config tells a container engine how to run the image. Its variables set what differs
// from a machine: published ports arrive from outside the container, and on its host
// they are reached as localhost.
func (b build) config(arch string) *v1.ConfigFile {
	return &v1.ConfigFile{
		OS: "linux", Architecture: arch, Created: v1.Time{Time: b.date},
		RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{
			User:       fmt.Sprintf("%d:%[1]d", uid),
			Entrypoint: []string{"cleatd"},
			Env: []string{
				"PATH=/usr/bin",
				"CLEATD_ADVERTISE=localhost",
				"CLEATD_LISTEN_CLIENT=:2379",
				"CLEATD_LISTEN_PEER=:2380",
				"CLEATD_LISTEN_CA=:2381",
			},
			ExposedPorts: map[string]struct{}{"2379/tcp": {}, "2380/tcp": {}, "2381/tcp": {}},
			Volumes:      map[string]struct{}{"/var/lib/cleat": {}},
			Healthcheck: &v1.HealthConfig{
				Test:     []string{"CMD", "cleatctl", "endpoint", "health"},
				Interval: 10 * time.Second, Timeout: 10 * time.Second, StartPeriod: time.Minute, Retries: 3,
			},
			Labels: map[string]string{
				"org.opencontainers.image.title":    name,
				"org.opencontainers.image.version":  b.version,
				"org.opencontainers.image.revision": b.commit,
				"org.opencontainers.image.licenses": "Apache-2.0",
			},
		},
	}
}

// image returns the image for one architecture.
func (b build) image(arch, root string) (v1.Image, error) {
	files := new(bytes.Buffer)
	if err := b.writeRoot(files, root); err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(files.Bytes())), nil
	}, tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	image, err := mutate.ConfigFile(base, b.config(arch))
	if err != nil {
		return nil, err
	}
	return mutate.Append(image, mutate.Addendum{Layer: layer, History: v1.History{Created: v1.Time{Time: b.date}, CreatedBy: "make image"}})
}

// packaged are the files that the image takes from the packages: the programs, and the
// licences that must be distributed with them.
var packaged = []string{
	"usr/bin/cleatctl", "usr/bin/cleatd", "usr/share/doc/cleat/copyright", "usr/share/doc/cleat/third-party.txt.gz",
}

// writeRoot writes the root file system.
func (b build) writeRoot(w io.Writer, root string) error {
	t := tar.NewWriter(w)
	for _, f := range []struct {
		path, text string
		mode       int64
		owner      int
	}{
		{"etc/", "", 0o755, 0},
		{"etc/group", fmt.Sprintf("root:x:0:\ncleat:x:%d:\n", uid), 0o644, 0},
		{"etc/passwd", fmt.Sprintf("root:x:0:0:root:/:/bin/false\ncleat:x:%d:%[1]d:cleat:/var/lib/cleat:/bin/false\n", uid), 0o644, 0},
		{"run/", "", 0o755, 0},
		{"run/cleat/", "", 0o1777, 0}, // the socket's directory, also for a user given with --user
		{"usr/", "", 0o755, 0},
		{"usr/bin/", "", 0o755, 0},
		{"usr/share/", "", 0o755, 0},
		{"usr/share/doc/", "", 0o755, 0},
		{"usr/share/doc/cleat/", "", 0o755, 0},
		{"var/", "", 0o755, 0},
		{"var/lib/", "", 0o755, 0},
		{"var/lib/cleat/", "", 0o700, uid}, // a new volume gets this owner and mode
	} {
		if err := b.writeFile(t, f.path, []byte(f.text), f.mode, f.owner); err != nil {
			return err
		}
	}
	for _, path := range packaged {
		content, err := os.ReadFile(filepath.Join(root, path))
		if err != nil {
			return err
		}
		mode := int64(0o644)
		if strings.HasPrefix(path, "usr/bin/") {
			mode = 0o755
		}
		if err := b.writeFile(t, path, content, mode, 0); err != nil {
			return err
		}
	}
	return t.Close()
}

// writeFile adds a file, or a directory if the path ends with a slash.
func (b build) writeFile(t *tar.Writer, path string, content []byte, mode int64, owner int) error {
	h := &tar.Header{Name: path, Typeflag: tar.TypeReg, Size: int64(len(content)), Mode: mode, Uid: owner, Gid: owner, ModTime: b.date}
	if strings.HasSuffix(path, "/") {
		h.Typeflag = tar.TypeDir
	}
	if err := t.WriteHeader(h); err != nil {
		return err
	}
	_, err := t.Write(content)
	return err
}
