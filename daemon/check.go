// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/s3"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/outside"
)

// Check returns the configuration, given as to [settings.Load], and all problems
// that would prevent a start, as far as they show without starting. It writes
// nothing and opens no listener, so the member may be running. Errors wrap ErrConfig
// and are settings.Problems, with the exception that Load makes.
func Check(path string, environ []string, flags map[string]string) (settings.Config, error) {
	c, err := settings.Load(path, environ, flags)
	var found settings.Problems
	if err != nil && !errors.As(err, &found) {
		return c, err
	}
	add := func(errs ...error) {
		for _, err := range errs {
			if err == nil {
				continue
			}
			p := settings.Problem{Text: strings.TrimPrefix(err.Error(), ErrConfig.Error()+": ")}
			if !slices.Contains(found, p) {
				found = append(found, p)
			}
		}
	}
	facts, err := datadir.Inspect(c.DataDir, c.RaftLog)
	add(err, datadir.CheckForeignFiles(&c))
	if facts.State() == lifecycle.Agent {
		return c, found.ErrorOrNil()
	}
	if facts.State() == lifecycle.Waiting {
		to, err := credential.ReadJoin(&c)
		add(err)
		if to.AgentToken != "" {
			return c, found.ErrorOrNil()
		}
	}
	service := c
	service.AuthToken = credential.Redirect(c.AuthToken)
	add(append(checkMember(&service), checkAccessLog(&c), checkClusterToken(&c), checkS3Keys(&c))...)
	add(checkOutsideFiles(new(settings.Config), &c)...)
	return c, found.ErrorOrNil()
}

// LacksToken reports whether a machine has no cluster, and the setting join without a token for it.
// That is valid, but unattended machines would wait forever.
func LacksToken(c *settings.Config) bool {
	facts, _ := datadir.Inspect(c.DataDir, c.RaftLog) // Check reports the errors
	to, err := credential.ReadJoin(c)
	return facts.State() == lifecycle.Waiting && err == nil && len(to.Addresses) > 0 && !to.HasToken()
}

// checkMember returns the errors, some of them nil, for which a member refuses valid
// settings on this machine. Check, the start and a reload all call it.
func checkMember(c *settings.Config) []error {
	_, tokens := parseAuthToken(c)
	errs := []error{tokens}
	if c.CertTTL > pki.MaxTTL {
		errs = append(errs, fmt.Errorf("%w: cert-ttl: %v is more than %dd",
			ErrConfig, c.CertTTL, pki.MaxTTL/(24*time.Hour)))
	}
	if host, _, _ := net.SplitHostPort(c.ListenClient); host != "" {
		if err := pki.CheckHosts("localhost", host); err != nil {
			errs = append(errs, datadir.SettingError("listen-client",
				fmt.Errorf("%w; the host is part of this member's certificate", err)))
		}
	}
	if info, err := os.Lstat(c.Socket); err == nil && info.Mode().Type()&(fs.ModeSocket|fs.ModeSymlink) == 0 {
		errs = append(errs, fmt.Errorf("%w: socket: %s exists and is not a socket", ErrConfig, c.Socket))
	}
	return errs
}

// checkAccessLog is not in checkMember: it predicts, while a start and a reload open the log.
func checkAccessLog(c *settings.Config) error {
	if c.AuditLog != accesslog.Journal && !filepath.IsAbs(c.AuditLog) {
		return nil // there is none, or Validate reports it
	}
	err := accesslog.Check(c.AuditLog)
	_, missing := os.Stat(c.DataDir)
	inDataDir := filepath.Dir(c.AuditLog) == filepath.Clean(c.DataDir)
	if missing != nil && (errors.Is(err, fs.ErrPermission) || inDataDir) {
		return nil // the member's user is unknown, and the start creates that directory
	}
	if err != nil {
		return datadir.SettingError("access-log", err)
	}
	return nil
}

// checkOutsideFiles is not in checkMember: a member starts although a file is bad. It skips
// the files that old names too, so that they do not block other changes.
func checkOutsideFiles(old, next *settings.Config) (errs []error) {
	for _, err := range outside.Check(process.OutsideConfig(old), process.OutsideConfig(next)) {
		errs = append(errs, fmt.Errorf("%w: %w", ErrConfig, err))
	}
	return errs
}

// checkClusterToken is not in checkMember: a member of a cluster must restart without the
// file, although it then admits no machine.
func checkClusterToken(c *settings.Config) error {
	if c.ClusterTokenFile == "" {
		return nil
	}
	_, err := credential.ClusterToken(c)
	return err
}

// checkS3Keys is not in checkMember: a member starts although its backups fail.
func checkS3Keys(c *settings.Config) error {
	hasBucket := s3.IsURL(c.BackupTo) || s3.IsURL(c.ContinuousBackupTo)
	path, _ := credential.Path(credential.S3) // the backups report a file that is out of reach
	if !hasBucket || path == "" {
		return nil
	}
	_, err := credential.S3Keys()
	return err
}

func (d *Daemon) checkSettings() error {
	p := d.process
	if p.Dir.IsAgent() {
		return nil
	}
	if err := checkClusterToken(p.Config()); err != nil {
		p.Log.Warn("without the cluster token, this member neither joins nor admits others by it", "cause", err)
	}
	return cmp.Or(checkMember(p.Config())...)
}
