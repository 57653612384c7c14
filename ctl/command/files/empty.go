// SPDX-License-Identifier: Apache-2.0

package files

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/terminal"
)

// suggestPrefix continues a message about a prefix without keys. It names a similar prefix that
// has keys, or returns the empty string.
func suggestPrefix(s *connect.Session, prefix string) string {
	otherSlash, hasSlash := strings.CutPrefix(prefix, "/")
	if !hasSlash {
		otherSlash = "/" + prefix
	}
	for _, similar := range []string{strings.TrimRight(prefix, "*"), otherSlash} {
		if n, _ := countKeys(s, similar); n > 0 {
			return fmt.Sprintf(": the prefix %q now has %s", similar, terminal.FormatKeys(n))
		}
	}
	return ""
}

// countKeys only serves hints, so it returns zero and no header after an error.
func countKeys(s *connect.Session, prefix string) (int64, *pb.ResponseHeader) {
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	response, err := s.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithSerializable())
	if err != nil {
		return 0, nil
	}
	return response.Count, response.Header
}

// noteEmptyPrefix says that a prefix has no keys at a revision, or now if that is zero.
func noteEmptyPrefix(s *connect.Session, prefix string, revision int64) {
	if revision == 0 {
		terminal.Note(s.CLI, "no key begins with %q%s", prefix, suggestPrefix(s, prefix))
		return
	}
	terminal.Note(s.CLI, "no key begins with %q at revision %d%s", prefix, revision, suggestPrefix(s, prefix))
}

// noteEqualSides says why diff has found nothing, if it has compared a state with itself.
func noteEqualSides(s, other *connect.Session, prefix string, revision int64) {
	_, here := countKeys(s, prefix)
	_, there := countKeys(other, prefix)
	switch {
	case here == nil || here.GetClusterId() != there.GetClusterId():
	case revision == 0 && s != other:
		terminal.Note(s.CLI, "context %q is this same cluster: name the other one with --context", s.CLI.String("with"))
	case revision == here.GetRevision():
		terminal.Note(s.CLI, "--at selects the current revision, %d: use an earlier time or revision", revision)
	}
}
