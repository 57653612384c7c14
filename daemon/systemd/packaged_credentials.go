// SPDX-License-Identifier: Apache-2.0

package systemd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/settings"
)

// credentialStores are the directories that systemd searches for a plain credential, in its order.
// The first has what a hypervisor or a container manager has passed to the machine.
var credentialStores = []string{
	"/run/credentials/@system", "/etc/credstore", "/run/credstore", "/usr/local/lib/credstore", "/usr/lib/credstore",
}

// FindCredentials gives this process the service's plain credentials, if path is the service's
// settings file and the environment names no others. It fails if this user may not search for them.
func FindCredentials(path string) error {
	given, _ := os.Stat(path) // loading the settings reports it
	packaged, _ := os.Stat(configFile)
	if !os.SameFile(given, packaged) || os.Getenv("CREDENTIALS_DIRECTORY") != "" {
		return nil
	}
	for _, name := range credential.Names() {
		file, err := findPlain(name)
		if err != nil {
			return err
		}
		if file != "" {
			credential.ProvideFile(name, file)
		}
	}
	return nil
}

// findPlain returns "" if no store has the credential.
func findPlain(name string) (string, error) {
	for _, dir := range credentialStores {
		path := filepath.Join(dir, credential.Prefix+name)
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			return path, err
		}
	}
	return "", nil
}

// LoadCredentials gives this process the service's cluster key and its keys for the bucket,
// unless the environment has others. It needs root, and reads them at once, so that they
// remain available in [AsOwner].
func LoadCredentials() error {
	names := []string{credential.ClusterKey}
	if os.Getenv("AWS_ACCESS_KEY_ID") == "" {
		names = append(names, credential.S3)
	}
	for _, name := range names {
		path, text, err := readCredential(name)
		if err == nil && path != "" {
			err = credential.Provide(name, text)
		}
		if err != nil {
			return fmt.Errorf("%w: %v; replace the credential %s, or move it away", settings.ErrConfig, err, path)
		}
	}
	return nil
}

// readCredential prefers a sealed credential to a plain one. The path is "" if there is neither.
func readCredential(name string) (path string, text []byte, err error) {
	path = "/etc/credstore.encrypted/" + credential.Prefix + name
	if _, missing := os.Stat(path); missing == nil {
		text, err = run("systemd-creds", "decrypt", "--name="+name, path, "-")
		return path, text, err
	}
	path, err = findPlain(name)
	if err == nil && path != "" {
		text, err = os.ReadFile(path)
	}
	return path, text, err
}
