// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"context"
	"os"
	"time"

	"github.com/dustin/go-humanize/english"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
)

// Subject is the member to examine, as far as the caller knows it.
type Subject struct {
	Socket     string                // the path of its Unix socket
	Status     *admin.StatusResponse // nil if it does not respond
	Down       error                 // why it does not respond
	Members    []*pb.Member          // the cluster's member list; nil if unknown
	Cleatd     string                // the path of the program cleatd, which checks settings; "" if it was not found
	ConfigFile string                // the settings to check; "": the running member's, or else DefaultConfigFile
	Version    string                // of the program that asks
	Timeout    time.Duration         // for each connection and external command
}

// examination is the state of one call of Examine.
type examination struct {
	Subject
	Findings

	root     string // of /proc, /sys and /run; other than / in tests
	settings map[string]string
	dataDir  string  // "" if unknown
	pid      int     // 0 if unknown
	inPod    bool    // this program runs in Kubernetes
	volume   *volume // nil if dataDir is none
}

// Examine checks the member, its machine and its connections to the other
// members. It writes a temporary file to the data directory to measure the disk.
func Examine(ctx context.Context, s Subject) Findings {
	e := &examination{Subject: s, root: "/", inPod: os.Getenv("KUBERNETES_SERVICE_HOST") != ""}
	e.dataDir, e.pid = s.Status.GetProcess().GetDataDir(), int(s.Status.GetProcess().GetPid())
	e.configuration(ctx)
	e.members()
	e.directory()
	e.memory()
	e.openFiles()
	e.clock()
	if e.Status.GetAgent() == nil { // an agent stores nothing
		e.disk()
	}
	if e.Status.GetAgent() == nil && e.Status.GetWaiting() == nil {
		e.certificates()
		e.exportedKey()
		e.ports(ctx)
	}
	e.socketFile()
	e.systemd(ctx)
	e.sealedKey(ctx)
	e.versions()
	return e.Findings
}

func (e *examination) members() {
	if e.Status == nil {
		e.add(Fault, "member", "start it, then run cleatctl doctor again", "the member does not respond: %v", e.Down)
		return
	}
	advice := Advise(e.Status, time.Now())
	if a := e.Status.GetAgent(); a != nil && len(advice) == 0 {
		e.add(OK, "agent", "", "%s connected to the cluster", english.Plural(len(a.GetUsers()), "user", ""))
	} else if len(advice) == 0 {
		reached := 0
		for _, m := range e.Status.GetMembers() {
			if m.GetStatus() != nil {
				reached++
			}
		}
		e.add(OK, "member", "", "%d of %s reachable, no problems reported",
			reached, english.Plural(len(e.Status.GetMembers()), "member", ""))
	}
	e.Findings = append(e.Findings, advice...)
}

func (e *examination) noPermission(check string, err error) {
	e.add(Skipped, check, "", "%v: run as root", err)
}
