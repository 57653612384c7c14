// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"
)

const (
	caSetting   = "trusted-ca-file"
	crlSetting  = "client-crl-file"
	certSetting = "cert-file"
)

const (
	// A file is read when it has been the same at two polls, so that a bundle which is
	// half written does not remove CAs.
	pollInterval = 200 * time.Millisecond
	// retryInterval is for errors that pass without a change of the file.
	retryInterval = 5 * time.Second

	// Parsing a revocation list takes up to 16 times its size, and a member may have 128 MiB.
	maxFileBytes = 2 << 20
)

// source is the file of a setting, or the two of a key pair.
type source struct {
	setting string
	paths   []string
	parse   func(texts [][]byte) (*content, error)
	rules   []rule // of a CA file
	status
}

// status is what is known of a source's files.
type status struct {
	content  *content // the last good one; nil: there was none
	err      error    // of the last load
	sum      [sha256.Size]byte
	loadedAt time.Time

	loaded, seen string // stamps
}

// content is immutable. Each setting uses some of its fields.
type content struct {
	certificates []*x509.Certificate // the CAs, or the chain of pair
	pool         *x509.CertPool
	crls         []crl
	pair         *tls.Certificate
	digest       string // of the CAs or revocations, whatever their order and encoding

	blocks [][]string // the types of the PEM blocks in each file
}

func sourcesOf(c Config) (all []source) {
	rules, _ := parseRules(c.CAFiles, c.Users) // the settings were checked
	for _, path := range c.CAFiles {
		parse := parseCAsAndCRLs
		if path == c.CRLFile {
			parse = parseCAs // the next source reads its lists
		}
		all = append(all, source{setting: caSetting, paths: []string{path}, parse: parse, rules: rules[path]})
	}
	if c.CRLFile != "" {
		all = append(all, source{setting: crlSetting, paths: []string{c.CRLFile}, parse: parseCRLs})
	}
	if c.CertFile != "" {
		all = append(all, source{setting: certSetting, paths: slices.Compact([]string{c.CertFile, cmp.Or(c.KeyFile, c.CertFile)}), parse: parsePair})
	}
	return all
}

func (s source) same(other source) bool {
	return s.setting == other.setting && slices.Equal(s.paths, other.paths)
}

// due is called at each poll, and reports whether to load the files.
func (s *source) due() bool {
	before := s.seen
	s.seen = s.stamp()
	return s.seen == before && (s.seen != s.loaded || s.err != nil && time.Since(s.loadedAt) >= retryInterval)
}

// stamp changes whenever one of the files is written or replaced.
func (s *source) stamp() (text string) {
	for _, path := range s.paths {
		var stat syscall.Stat_t
		err := syscall.Stat(path, &stat)
		text += fmt.Sprintln(err, stat.Dev, stat.Ino, stat.Size, stat.Mtim, stat.Ctim)
	}
	return text
}

// load replaces the content, or keeps it and sets the error.
func (s *source) load() {
	s.loaded, s.loadedAt = s.stamp(), time.Now()
	s.err = s.read()
	if s.err != nil {
		s.err = fmt.Errorf("%s: %w", s.setting, s.err)
	}
}

func (s *source) read() error {
	var texts [][]byte
	hash := sha256.New()
	for _, path := range s.paths {
		text, err := readFile(path)
		if err != nil {
			return err
		}
		texts = append(texts, text)
		hash.Write(text)
	}
	sum := [sha256.Size]byte(hash.Sum(nil))
	if s.content != nil && (sum == s.sum || s.stamp() != s.loaded) { // a later poll reads what is being written
		return nil
	}
	parsed, err := s.parse(texts)
	if err != nil {
		return fmt.Errorf("%s: %w", strings.Join(s.paths, " and "), err)
	}
	for _, text := range texts {
		parsed.blocks = append(parsed.blocks, blockTypes(text))
	}
	s.content, s.sum = parsed, sum
	return nil
}

func readFile(path string) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && (!info.Mode().IsRegular() || info.Size() > maxFileBytes) {
		return nil, fmt.Errorf("%s is not a file of at most %d MiB", path, maxFileBytes>>20)
	}
	return os.ReadFile(path)
}

// effect says what follows from the error of the last load.
func (s *source) effect() string {
	switch {
	case s.content != nil:
		return "its previous content stays in use"
	case s.setting == certSetting:
		return "clients get the member's certificate"
	case s.setting == crlSetting:
		return "all outside certificates are refused"
	}
	return "the clients of its CAs are refused"
}

// digestOf returns a short digest of a set of texts.
func digestOf(texts []string) string {
	slices.Sort(texts)
	hash := sha256.New()
	for _, text := range slices.Compact(texts) {
		fmt.Fprintf(hash, "%d %s", len(text), text)
	}
	return fmt.Sprintf("%.6x", hash.Sum(nil))
}
