// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/internal/guarded"
	"github.com/cleatd/cleat/ctl/internal/keyfile"
)

// A prefix that does not end in punctuation has two readings: /app is the folder /app/, or the
// raw text with which /app-admin/password also begins. A command is refused if they give
// different results, unless the user asks for the raw prefix, or the keys show that there is no
// such folder.

// isClosed reports whether a prefix has only one reading.
func isClosed(prefix string) bool {
	return prefix == "" || strings.Contains(" !\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~", prefix[len(prefix)-1:])
}

// CheckKey refuses a key that only the raw reading of the prefix includes.
func CheckKey(prefix, key string) error {
	if name := key[len(prefix):]; name == "" || name[0] == '/' || isClosed(prefix) {
		return nil
	}
	return fmt.Errorf("the prefix %q is ambiguous: use %q for the keys in that folder, or cleatctl's --raw-prefix for all keys that begin with it, such as %q", prefix, prefix+"/", key)
}

// MayBeFolder reports whether the keys of the sources need [CheckKey].
func MayBeFolder(ctx context.Context, sources ...Source) (bool, error) {
	for _, s := range sources {
		if s.Raw || isClosed(s.Prefix) {
			continue
		}
		folder := s.Prefix + "/"
		pages := guarded.Pager{
			Client: s.Client, Timeout: s.Timeout, Revision: s.Revision, Limit: 1, KeysOnly: true,
			Key: folder, End: clientv3.GetPrefixRangeEnd(folder),
		}
		if _, err := pages.Next(ctx); err != nil {
			return false, fmt.Errorf("read %v: %w", s, err)
		}
		if pages.Count > 0 {
			return true, nil
		}
	}
	return false, nil
}

// Check refuses a snapshot that has both a folder and keys beside it.
func (s *Snapshot) Check() error {
	if s.Raw || !s.hasFolder() {
		return nil
	}
	for _, record := range s.Records {
		if err := CheckKey(s.Prefix, string(record.Key)); err != nil {
			return err
		}
	}
	return nil
}

func (s *Snapshot) hasFolder() bool {
	folder := []byte(s.Prefix + "/")
	return slices.ContainsFunc(s.Records, func(r *mvccpb.KeyValue) bool { return bytes.HasPrefix(r.Key, folder) })
}

// checkChanges also refuses a second slash between prefix and name, unless an export had it.
// known says that the snapshot has some of the file's keys.
func (s *Snapshot) checkChanges(changes []Change, f *keyfile.File, known bool) error {
	inFolder := func(e keyfile.Entry) bool { return strings.HasPrefix(e.Name, "/") }
	if s.Raw || known && !isClosed(s.Prefix) && !s.hasFolder() && !slices.ContainsFunc(f.Entries, inFolder) {
		return nil
	}
	short, endsInSlash := strings.CutSuffix(s.Prefix, "/")
	exported := f.Cluster != 0 && strings.HasSuffix(f.Prefix, "/")
	for _, c := range changes {
		if name := c.Key[len(s.Prefix):]; c.Kind == Added && endsInSlash && !exported && strings.HasPrefix(name, "/") {
			return fmt.Errorf("the name %q begins with a slash, and the prefix %q ends in one: use the prefix %q to write %q, or cleatctl's --raw-prefix to write %q", name, s.Prefix, short, short+name, c.Key)
		}
		if err := CheckKey(s.Prefix, c.Key); err != nil {
			return err
		}
	}
	return nil
}
