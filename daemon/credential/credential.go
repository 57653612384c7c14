// SPDX-License-Identifier: Apache-2.0

// Package credential reads secrets and join addresses from the files that the settings
// name, or from systemd's credentials. It caches nothing, so a changed file needs no
// restart. Packages membership and backups use what it reads.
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

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/s3"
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
	jwtKey                 = "jwt-key"       // the setting auth-token names its path
	Prefix                 = "cleatd."
)

// Names returns the credentials that cleatd.service loads.
func Names() []string {
	return []string{joinCredential, tokenCredential, clusterTokenCredential, AgentToken, S3, ClusterKey, jwtKey}
}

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

// provided has the paths of the credentials that Provide and ProvideFile have set, by name.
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

// ProvideFile is like Provide for a credential that is a file, which messages then name.
func ProvideFile(name, path string) { provided.Store(name, path) }

// Redirect replaces, in the value of a setting, the path at which cleatd.service finds a
// credential with that of the provided one. The former exists only while the service runs.
func Redirect(value string) string {
	const serviceDirectory = "/run/credentials/cleatd.service/"
	options := strings.Split(value, ",")
	for i, option := range options {
		before, name, _ := strings.Cut(option, serviceDirectory)
		if path, found := provided.Load(name); found {
			options[i] = before + path.(string)
		}
	}
	return strings.Join(options, ",")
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
		info, err := os.Stat(path)
		if err == nil && isPlaceholder(path, info) {
			continue
		}
		if err == nil {
			return path, nil
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return "", datadir.SettingError("credential "+name, err)
		}
	}
	return "", nil
}

// isPlaceholder recognizes the default that cleatd.service passes if the cluster key is not sealed.
func isPlaceholder(path string, info fs.FileInfo) bool {
	const placeholder = "none"
	if info.Name() != ClusterKey || info.Size() != int64(len(placeholder)) { // a key is not copied into memory
		return false
	}
	text, _ := os.ReadFile(path) // whoever reads the credential reports it
	return string(text) == placeholder
}

// AnyIn reports whether a directory has one of cleatd's credentials.
func AnyIn(dir string) bool {
	files, _ := os.ReadDir(dir) // an unreadable one has none to use
	names := Names()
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

// Join is what a machine without a cluster gets into one with. At most one of the tokens is set, and
// none without addresses.
type Join struct {
	Addresses  []string
	AgentToken string
	Cluster    *pki.ClusterToken
	Token      *pki.Token
}

// HasToken reports whether the machine needs no administrator to get into a cluster.
func (j Join) HasToken() bool { return j.AgentToken != "" || j.Cluster != nil || j.Token != nil }

// ReadJoin refuses a token that is for joining, if there are no addresses to use it at.
func ReadJoin(c *settings.Config) (j Join, err error) {
	j.Addresses, err = JoinAddresses(c)
	if err != nil {
		return j, err
	}
	j.AgentToken, err = agentToken(j.Addresses)
	if err != nil || j.AgentToken != "" {
		return j, err
	}
	if len(j.Addresses) == 0 {
		if token, _ := joinToken(c); token == nil { // a template may give the founder a blank file or a placeholder
			return j, nil
		}
		return j, fmt.Errorf("%w: the join token in %s needs the setting join, or the credential join, with HOST:2380 of a member",
			settings.ErrConfig, cmp.Or(c.TokenFile, "the credential "+tokenCredential))
	}
	if c.TokenFile == "" {
		t, err := ClusterToken(c)
		if err == nil {
			j.Cluster = &t
		}
		if !errors.Is(err, ErrNoClusterToken) {
			return j, err
		}
	}
	j.Token, err = joinToken(c)
	return j, err
}

// agentToken reads the token with which the machine becomes an agent, or returns "" if it has none.
func agentToken(addresses []string) (string, error) {
	path, err := Path(AgentToken)
	if err != nil || path == "" {
		return "", err
	}
	raw, err := os.ReadFile(path)
	token := strings.TrimSpace(string(usertext.Decode(raw)))
	switch {
	case err != nil:
		return "", datadir.SettingError("credential "+AgentToken, err)
	case len(addresses) == 0:
		return "", fmt.Errorf("%w: %s needs the setting join, or the credential join, with HOST:2381 of a member",
			settings.ErrConfig, path)
	case token == "":
		return "", fmt.Errorf("%w: %s: it is empty; write a token of cleatctl token create", settings.ErrConfig, path)
	}
	return token, nil
}

// joinToken reads the join token from the file or the credential. It returns nil if there is neither.
func joinToken(c *settings.Config) (*pki.Token, error) {
	path := c.TokenFile
	if path == "" {
		var err error
		path, err = Path(tokenCredential)
		if err != nil || path == "" {
			return nil, err
		}
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, datadir.SettingError("token-file", err)
	}
	token, err := pki.ParseToken(strings.TrimSpace(string(raw)))
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %v", settings.ErrConfig, path, err)
	}
	return &token, nil
}
