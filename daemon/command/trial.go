// SPDX-License-Identifier: Apache-2.0

package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"

	"go.etcd.io/etcd/api/v3/version"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/process"
)

// asTrial returns the trial that a command line asks for, or nil if cleatd handles it as
// under its own name. If it was meant for etcd, asTrial says why it is no trial, because
// cleatd's message names only the first flag of etcd. After an error, nothing may start.
func asTrial(args []string, stderr io.Writer) (*trial, error) {
	if len(args) == 0 || filepath.Base(args[0]) != "etcd" {
		return nil, nil
	}
	t, err := parseTrial(args[1:], os.Environ())
	if errors.Is(err, errTrialVariable) {
		return nil, fmt.Errorf("%w: %w", daemon.ErrConfig, err)
	}
	if err != nil && !errors.Is(err, errNotTrial) {
		fmt.Fprintf(stderr, "%scannot run as a trial, which is one plaintext member on loopback: %v; see etcd --help\n", warningPrefix, err)
	}
	return t, nil
}

func (b Build) runTrial(ctx context.Context, t *trial) error {
	switch {
	case t.Help:
		fmt.Print(trialUsage())
		return nil
	case t.Version: // test rigs read the first line
		fmt.Printf("etcd Version: %s\nGit SHA: %s\nGo Version: %s\nGo OS/Arch: %s/%s\ncleatd version %s\n",
			version.Version, b.Commit, runtime.Version(), runtime.GOOS, runtime.GOARCH, b.App().Version)
		return nil
	}
	_ = disableCoreDumps(nil) // it only warns
	if err := skipSystemRoots(); err != nil {
		return err
	}
	config, err := t.Config()
	if err != nil {
		return err
	}
	o := b.options(config, config.LogLevel)
	o.Trial, o.Logger = t.Addresses, slog.New(process.NewLogQueue(o.Logger.Handler()))
	redirectLibraries(o.Logger)
	o.Logger.Info("cleatd runs as a trial under the name etcd: everybody on this machine can connect, in plaintext", "ignored", t.Ignored)
	for _, url := range t.Wildcards {
		o.Logger.Warn("a trial listens on loopback only, so 127.0.0.1 replaces the wildcard address", "url", url)
	}
	return serve(ctx, o)
}

// skipSystemRoots keeps crypto/x509 from reading the system's root certificates. smallstep's authority
// asks for them when it signs the member's first certificate, which takes a sixth of the CPU time of a
// start. A trial has no setting with which it would connect to a TLS server.
func skipSystemRoots() error {
	return errors.Join(os.Setenv("SSL_CERT_FILE", os.DevNull), os.Setenv("SSL_CERT_DIR", "/nonexistent"))
}
