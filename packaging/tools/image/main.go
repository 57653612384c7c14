// SPDX-License-Identifier: Apache-2.0

// Command image writes the container image of cleat for several architectures. It
// needs no container engine.
//
//	image -o FILE -version VERSION -commit COMMIT -epoch SECONDS ARCH=ROOT...
//
// ROOT has the files of the packages for that architecture, as packaging/stage.sh
// leaves them. The image depends on nothing else, so that each build of a commit makes
// the same one.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// build identifies the programs in the image.
type build struct {
	version string
	commit  string
	date    time.Time
}

func main() {
	out := flag.String("o", "", "write the image to `FILE`")
	version := flag.String("version", "", "the programs' version")
	commit := flag.String("commit", "", "the commit that they are made of")
	epoch := flag.Int64("epoch", 0, "the date of all files in `SECONDS` since 1970")
	flag.Parse()
	if *out == "" || *version == "" || *commit == "" || *epoch <= 0 || flag.NArg() == 0 {
		flag.Usage()
		os.Exit(2)
	}
	if err := write(*out, build{*version, *commit, time.Unix(*epoch, 0).UTC()}, flag.Args()); err != nil {
		fmt.Fprintf(os.Stderr, "image: %v\n", err)
		os.Exit(1)
	}
}

// write writes an archive with one image for each ARCH=ROOT.
func write(path string, b build, roots []string) error {
	var images []v1.Image
	for _, r := range roots {
		arch, root, ok := strings.Cut(r, "=")
		if !ok {
			return fmt.Errorf("%q is not ARCH=ROOT", r)
		}
		image, err := b.image(arch, root)
		if err != nil {
			return fmt.Errorf("image for %s: %w", arch, err)
		}
		images = append(images, image)
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := b.writeArchive(f, images); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return f.Close()
}
