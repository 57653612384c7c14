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

	"github.com/cleatd/cleat/ctl/keyfile"
)

// A prefix that does not end in punctuation has two readings: /app is the folder /app/, or the
// raw text with which /app-admin/password also begins. A command is refused if they give
// different results, unless the user asks for the raw prefix. Only where keys are merely shown,
// the absence of such a folder also decides for the raw one.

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

// mayBeFolder reports whether the keys of the sources need [CheckKey].
func mayBeFolder(ctx context.Context, sources ...Source) (bool, error) {
	for _, s := range sources {
		if s.Raw || isClosed(s.Prefix) {
			continue
		}
		folder := s.Prefix + "/"
		pages := Pager{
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
func (content *Content) Check() error {
	if content.Raw || !content.hasFolder() {
		return nil
	}
	for _, record := range content.Records {
		if err := CheckKey(content.Prefix, string(record.Key)); err != nil {
			return err
		}
	}
	return nil
}

func (content *Content) hasFolder() bool {
	folder := []byte(content.Prefix + "/")
	return slices.ContainsFunc(content.Records, func(r *mvccpb.KeyValue) bool { return bytes.HasPrefix(r.Key, folder) })
}

// ShowsRawNames reports whether an export's names show that the prefix is not a folder.
func (content *Content) ShowsRawNames() bool {
	return !content.hasFolder() && slices.ContainsFunc(content.Records, func(r *mvccpb.KeyValue) bool {
		return r.Lease == 0 && CheckKey(content.Prefix, string(r.Key)) != nil
	})
}

// checkChanges also refuses a name that repeats the prefix's last character, as in /app//host.
// The author of an export has seen the names and the older keys of a raw prefix.
func (content *Content) checkChanges(changes []Change, f *keyfile.File) error {
	if content.Raw || content.Prefix == "" {
		return nil
	}
	short, last := content.Prefix[:len(content.Prefix)-1], content.Prefix[len(content.Prefix)-1:]
	exportedRaw := f.Cluster != 0 && f.Prefix == content.Prefix && content.ShowsRawNames()
	mayRepeat := !isClosed(content.Prefix) || f.Cluster != 0 && strings.HasSuffix(f.Prefix, last)
	for _, c := range changes {
		if name := c.Key[len(content.Prefix):]; c.Kind == Added && !mayRepeat && strings.HasPrefix(name, last) {
			return fmt.Errorf("the prefix %q ends in %q, and the name %q begins with it: use the prefix %q to write %q, or cleatctl's --raw-prefix to write %q", content.Prefix, last, name, short, short+name, c.Key)
		}
		if err := CheckKey(content.Prefix, c.Key); err != nil && (!exportedRaw || c.Kind == Deleted && c.Seen > f.Revision) {
			return err
		}
	}
	return nil
}
