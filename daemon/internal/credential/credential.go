// SPDX-License-Identifier: Apache-2.0

// Package credential reads secrets and join addresses from the files that the settings
// name, or from systemd's credentials. It caches nothing, so a changed file needs no
// restart. Packages join, membership and backups use what it reads.
package credential

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"unicode"

	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/backup/s3"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/usertext"
	"github.com/cleatd/cleat/pki"
)

// The credentials that systemd may pass. Each may also have the prefix
// Prefix, as system credentials do that a unit imports. The settings
// join, token-file and cluster-token-file take precedence.
const (
	joinCredential         = "join"          // HOST:PORT of the members to join
	tokenCredential        = "join-token"    // the token for the join
	clusterTokenCredential = "cluster-token" // the token that all members share
	AgentToken             = "agent-token"   // the token with which the machine becomes an agent
	S3                     = "s3-keys"       // the keys for the backups in a bucket
	ClusterKey             = "cluster.key"   // replaces pki/cluster.key
	Prefix                 = "cleatd."
)

// ignoring counts the embedded members. Like the credentials, it describes the process.
var ignoring atomic.Int64

// Ignore hides systemd's credentials from this package until stop is called. In a program
// that embeds a member they belong to that program.
func Ignore() (stop func()) {
	ignoring.Add(1)
	return sync.OnceFunc(func() { ignoring.Add(-1) })
}

func directory() string {
	if ignoring.Load() > 0 {
		return ""
	}
	return os.Getenv("CREDENTIALS_DIRECTORY")
}

// provided has the paths of the credentials that Provide has set, by name.
var provided sync.Map

// Provide sets a credential of a process that systemd has not started. It stays in memory.
func Provide(name string, text []byte) error {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC) // open until the process exits
	if err == nil {
		provided.Store(name, fmt.Sprintf("/proc/self/fd/%d", fd))
		_, err = unix.Write(fd, text)
	}
	return err
}

// Path returns the path of a credential, "" if there is none.
func Path(name string) (string, error) {
	if path, found := provided.Load(name); found {
		return path.(string), nil
	}
	dir := directory()
	if dir == "" {
		return "", nil
	}
	for _, file := range []string{name, Prefix + name} {
		path := filepath.Join(dir, file)
		_, err := os.Stat(path)
		if err == nil {
			return path, nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return "", datadir.SettingError("credential "+name, err)
		}
	}
	return "", nil
}

// AnyIn reports whether a directory has one of cleatd's credentials.
func AnyIn(dir string) bool {
	files, _ := os.ReadDir(dir) // an unreadable one has none to use
	names := []string{joinCredential, tokenCredential, clusterTokenCredential, AgentToken, S3, ClusterKey}
	return slices.ContainsFunc(files, func(f os.DirEntry) bool { return slices.Contains(names, strings.TrimPrefix(f.Name(), Prefix)) })
}

// JoinAddresses returns the members to join at the first start, from the settings
// or a credential; none if this member joins no other.
func JoinAddresses(c *settings.Config) ([]string, error) {
	if len(c.Join) > 0 {
		return c.Join, nil
	}
	path, err := Path(joinCredential)
	if path == "" || err != nil {
		return nil, err
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, datadir.SettingError("credential "+joinCredential, err)
	}
	addresses := strings.FieldsFunc(string(usertext.Decode(raw)), func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	for _, address := range addresses {
		if err := settings.CheckJoin(address); err != nil {
			return nil, fmt.Errorf("%w: %s: %v", settings.ErrConfig, path, err)
		}
	}
	if len(addresses) == 0 {
		return nil, fmt.Errorf("%w: %s: it is empty; write HOST:PORT of a member to join", settings.ErrConfig, path)
	}
	return addresses, nil
}

// ErrNoClusterToken means that this member shares no token with others.
var ErrNoClusterToken = fmt.Errorf("%w: this member has none: set cluster-token-file on all members", pki.ErrClusterToken)

// ClusterToken reads the token that all members share from the file or the credential.
// The file is read each time, so that a new token needs no restart.
func ClusterToken(c *settings.Config) (pki.ClusterToken, error) {
	path := c.ClusterTokenFile
	if path == "" {
		var err error
		path, err = Path(clusterTokenCredential)
		if err != nil {
			return pki.ClusterToken{}, err
		}
	}
	if path == "" {
		return pki.ClusterToken{}, ErrNoClusterToken
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		return pki.ClusterToken{}, datadir.SettingError("cluster-token-file", err)
	}
	token, err := pki.ParseClusterToken(string(raw))
	if err != nil {
		return token, fmt.Errorf("%w: %s: %w", settings.ErrConfig, path, err)
	}
	return token, nil
}

// S3Keys reads static keys from the credential, else from the environment. It has no other
// source: an SDK would also ask the metadata address of a cloud.
func S3Keys() (s3.Keys, error) {
	path, err := Path(S3)
	if err != nil {
		return s3.Keys{}, err
	}
	if path == "" {
		return s3.ReadKeys(os.Getenv)
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		return s3.Keys{}, datadir.SettingError("credential "+S3, err)
	}
	keys, err := s3.ParseKeys(raw)
	if err != nil {
		return keys, fmt.Errorf("credential %s: %w", S3, err)
	}
	return keys, nil
}

// Join is what a new member joins with. Without addresses, it founds a cluster.
type Join struct {
	Addresses []string
	Cluster   *pki.ClusterToken // nil: it joins with Token
	Token     pki.Token
}

// ReadJoin refuses addresses without a token, and a join token without addresses: the
// machine would found a cluster of its own.
func ReadJoin(c *settings.Config) (j Join, err error) {
	j.Addresses, err = JoinAddresses(c)
	if err != nil {
		return j, err
	}
	if len(j.Addresses) == 0 {
		if _, err := JoinToken(c, nil); err != nil {
			return j, nil // a template may give the founder a blank file or a placeholder
		}
		return j, fmt.Errorf("%w: the join token in %s needs the setting join, or the credential join, with HOST:2380 of a member; to found a new cluster, remove the token",
			settings.ErrConfig, cmp.Or(c.TokenFile, "the credential "+tokenCredential))
	}
	if c.TokenFile == "" {
		if t, err := ClusterToken(c); !errors.Is(err, ErrNoClusterToken) {
			j.Cluster = &t
			return j, err
		}
	}
	j.Token, err = JoinToken(c, j.Addresses)
	return j, err
}

// JoinToken reads the join token from the file or the credential.
func JoinToken(c *settings.Config, addresses []string) (pki.Token, error) {
	path := c.TokenFile
	if path == "" {
		var err error
		path, err = Path(tokenCredential)
		if err != nil {
			return pki.Token{}, err
		}
	}
	if path == "" {
		return pki.Token{}, fmt.Errorf("%w: this machine has no token to join the cluster at %s, and is not a member "+
			"of it; if it has lost its data, follow docs/operate/recover.md; if it is new, run sudo cleatd "+
			"join, or give it cluster-token-file, token-file, or the systemd credential %s",
			settings.ErrConfig, strings.Join(addresses, ","), tokenCredential)
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		return pki.Token{}, datadir.SettingError("token-file", err)
	}
	token, err := pki.ParseToken(strings.TrimSpace(string(raw)))
	if err != nil {
		return token, fmt.Errorf("%w: %s: %v", settings.ErrConfig, path, err)
	}
	return token, nil
}
