// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const (
	serviceUnit = "cleatd.service"
	socketUnit  = "cleatd.socket"

	// exitCredentials is the status of a unit for which systemd cannot load or decrypt a credential.
	exitCredentials = "243"
)

func (e *examination) systemd(ctx context.Context) {
	if _, err := os.Stat(filepath.Join(e.root, "run/systemd/system")); err != nil {
		e.add(Skipped, "systemd", "", "this machine does not run systemd")
		return
	}
	ctx, cancel := context.WithTimeout(ctx, e.Timeout)
	defer cancel()
	text, err := exec.CommandContext(ctx, "systemctl", "show", "--property=Id,LoadState,UnitFileState,ActiveState,Type,WatchdogUSec,Listen,MainPID,StatusText,Result,ExecMainStatus", serviceUnit, socketUnit).Output()
	if err != nil {
		e.add(Skipped, "systemd", "", "systemctl show: %v", err)
		return
	}
	units := parseUnits(string(text))
	before := len(e.Findings)
	e.service(units[serviceUnit])
	e.socketUnit(units[socketUnit])
	if len(e.Findings) == before {
		e.add(OK, "systemd", "", "%s and %s are enabled, and the watchdog is active", serviceUnit, socketUnit)
	}
}

// unit is the properties of a systemd unit.
type unit map[string]string

// parseUnits reads the output of systemctl show, which separates units by an empty
// line.
func parseUnits(text string) map[string]unit {
	units := map[string]unit{}
	for block := range strings.SplitSeq(text, "\n\n") {
		u := unit{}
		for line := range strings.Lines(block) {
			if name, value, found := strings.Cut(strings.TrimSpace(line), "="); found {
				u[name] = value
			}
		}
		units[u["Id"]] = u
	}
	return units
}

func (e *examination) service(u unit) {
	if u["LoadState"] != "loaded" {
		e.add(Warning, "systemd", "install the package, or copy the units from packaging/systemd", "the unit %s is not installed, so the member does not start at boot", serviceUnit)
		return
	}
	if u["UnitFileState"] != "enabled" {
		e.add(Warning, "systemd", "systemctl enable "+serviceUnit, "%s is %s, so the member does not start at boot", serviceUnit, u["UnitFileState"])
	}
	const start = "systemctl reset-failed cleatd.service cleatd.socket, and systemctl start cleatd"
	switch {
	case u["ExecMainStatus"] == exitCredentials: // also between two attempts to start it
		e.add(Fault, "systemd", "journalctl -u cleatd shows why; correct the credential, then "+start,
			"%s has failed with status %s, because systemd cannot load or decrypt one of its credentials", serviceUnit, exitCredentials)
	case u["Result"] == "start-limit-hit" && u["ExecMainStatus"] == "0": // the last run has not failed
		e.add(Fault, "systemd", start, "%s was started too often, and systemd refuses another start", serviceUnit)
	case u["ActiveState"] == "failed":
		e.add(Fault, "systemd", "correct the reason, which journalctl -u cleatd shows too; then "+start,
			"%s has failed: %s", serviceUnit, cmp.Or(u["StatusText"], "it gave no reason"))
	}
	if t := u["Type"]; t != "notify" && t != "notify-reload" {
		e.add(Warning, "systemd", "set Type=notify in "+serviceUnit, "%s has type %s, so systemd does not know when the member is ready", serviceUnit, t)
	}
	if w := u["WatchdogUSec"]; w == "" || w == "0" || w == "infinity" {
		e.add(Warning, "systemd", "set WatchdogSec=1min in "+serviceUnit, "%s has no watchdog, so systemd does not restart a member that hangs", serviceUnit)
	}
}

// socketUnit checks that systemd keeps the socket open, so that clients wait during
// a restart.
func (e *examination) socketUnit(u unit) {
	const advice = "systemctl stop cleatd; systemctl enable --now " + socketUnit + "; systemctl start cleatd"
	switch {
	case u["LoadState"] != "loaded":
		e.add(Warning, "systemd", advice, "the unit %s is not installed, so connections are refused while the member restarts", socketUnit)
	case u["UnitFileState"] != "enabled":
		e.add(Warning, "systemd", advice, "%s is %s, so connections are refused while the member restarts", socketUnit, u["UnitFileState"])
	case u["ActiveState"] != "active":
		e.add(Warning, "systemd", advice, "%s is %s, so connections are refused while the member restarts", socketUnit, u["ActiveState"])
	case !strings.HasPrefix(u["Listen"], e.Socket+" "):
		e.add(Warning, "systemd", "correct ListenStream= in "+socketUnit+", or the setting socket", "%s listens on %s instead of %s", socketUnit, u["Listen"], e.Socket)
	}
}
