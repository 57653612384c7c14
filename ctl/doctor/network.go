// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"os/user"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/dustin/go-humanize/english"
	"golang.org/x/sys/unix"

	"github.com/cleatd/cleat/internal/duration"
)

// socketGroup has access to the Unix socket, and with it full access to the
// cluster.
const socketGroup = "cleat"

func (e *examination) clock() {
	widest, compared := time.Duration(0), 0
	for _, m := range e.Status.GetMembers() {
		if m.GetRoundTrip() != nil {
			compared++
			widest = max(widest, m.GetAhead().AsDuration().Abs()+m.GetRoundTrip().AsDuration()/2)
		}
	}
	others := "there is no other member to compare it with"
	if compared > 0 {
		others = fmt.Sprintf("it differs by at most %s from %s", duration.Round(widest), english.Plural(compared, "other member", ""))
	}
	var kernel unix.Timex
	state, err := unix.Adjtimex(&kernel)
	switch {
	case err != nil:
		e.add(Skipped, "clock", "", "the kernel does not report whether the clock is synchronized (%v); %s", err, others)
	case state == unix.TIME_ERROR || kernel.Status&unix.STA_UNSYNC != 0:
		e.add(Warning, "clock", "timedatectl set-ntp true, or start another time service", "the clock is not synchronized; %s", others)
	default:
		e.add(OK, "clock", "", "the clock is synchronized; %s", others)
	}
}

// listener is an address at which a member should accept connections.
type listener struct {
	own                   bool // of the examined member
	member, kind, address string
}

func (e *examination) ports(ctx context.Context) {
	if e.Status == nil {
		e.add(Skipped, "ports", "", "the addresses of the members are unknown while this member is down")
		return
	}
	all := e.listeners()
	failures := make([]error, len(all))
	var connecting sync.WaitGroup
	for i, each := range all {
		connecting.Go(func() { failures[i] = each.connect(ctx, e.Timeout) })
	}
	connecting.Wait()
	open := 0
	for i, each := range all {
		if failures[i] == nil {
			open++
			continue
		}
		e.add(Fault, "ports", each.remedy(failures[i]), "the %s listener of %s does not accept connections at %s (%v)", each.kind, each.member, each.address, failures[i])
	}
	if open > 0 {
		e.add(OK, "ports", "", "%s of this and the other members accept connections from here", english.Plural(open, "listener", ""))
	}
}

func (e *examination) listeners() (all []listener) {
	own := e.Status.GetDoors()
	for kind, address := range map[string]string{"client": own.GetClient(), "peer": own.GetPeer()} {
		if address != "" {
			all = append(all, listener{true, "this member", kind, localAddress(address)})
		}
	}
	for _, m := range e.Members {
		if m.GetID() == e.Status.GetMemberId() {
			continue
		}
		for kind, urls := range map[string][]string{"client": m.GetClientURLs(), "peer": m.GetPeerURLs()} {
			for _, text := range urls {
				if parsed, err := url.Parse(text); err == nil {
					all = append(all, listener{false, e.Status.MemberName(m.GetID()), kind, parsed.Host})
				}
			}
		}
	}
	return all
}

func (l listener) connect(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", l.address)
	if err == nil {
		return conn.Close()
	}
	if cause := errors.Unwrap(err); cause != nil {
		return cause // without the address, which the finding names
	}
	return err
}

// remedy depends on how a connection failed: a refusal comes from a machine that is
// reachable, whereas firewalls drop packets or report that there is no route.
func (l listener) remedy(err error) string {
	setting := "advertise"
	if l.kind == "client" {
		setting = "advertise-client (by default advertise)"
	}
	switch {
	case l.own:
		return "check which process uses the port (ss -tlnp), and the setting listen-" + l.kind
	case errors.Is(err, syscall.ECONNREFUSED):
		return "start cleatd on that machine; if it runs, correct " + setting + " and listen-" + l.kind + " there"
	case errors.As(err, new(*net.DNSError)):
		return "correct the name in DNS, or " + setting + " there"
	}
	return "check that the machine is up, and open the port in the firewalls between the machines, or correct " + setting + " there"
}

// localAddress is where a listener on all addresses is reached on this machine.
func localAddress(address string) string {
	host, port, err := net.SplitHostPort(address)
	if ip := net.ParseIP(host); err == nil && ip != nil && ip.IsUnspecified() {
		return net.JoinHostPort("localhost", port)
	}
	return address
}

func (e *examination) socketFile() {
	info, err := os.Stat(e.Socket)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		e.add(Skipped, "socket", "", "%s does not exist while the member is down", e.Socket)
		return
	case err != nil:
		e.noPermission("socket", err)
		return
	}
	if e.Status.GetAgent() != nil || len(e.Status.GetLocalAccess()) > 0 {
		e.agentSocket(info.Mode().Perm())
		return
	}
	before := len(e.Findings)
	if info.Mode().Perm()&0o007 != 0 {
		e.add(Warning, "socket", "chmod o= "+e.Socket, "every user can connect to %s (mode %04o); the member rejects them only then", e.Socket, info.Mode().Perm())
	}
	gid := fmt.Sprint(info.Sys().(*syscall.Stat_t).Gid)
	group, err := user.LookupGroup(socketGroup)
	switch {
	case e.inPod && len(e.Findings) == before: // an image has no such group
		e.add(OK, "socket", "", "the containers that mount %s have access to it", e.Socket)
		return
	case err != nil:
		e.add(Warning, "socket", "groupadd --system "+socketGroup+", then restart the member", "the group %s does not exist, so only root and the member's user have access", socketGroup)
	case group.Gid != gid:
		e.add(Warning, "socket", "chgrp "+socketGroup+" "+e.Socket, "%s belongs to group %s, so the users in group %s have no access", e.Socket, groupName(gid), socketGroup)
	}
	if len(e.Findings) == before {
		e.add(OK, "socket", "", "root, the member's user and group %s have access to %s", socketGroup, e.Socket)
	}
}

// agentSocket checks that every user can connect, because rules decide who has access.
func (e *examination) agentSocket(mode fs.FileMode) {
	if mode&0o006 != 0o006 {
		e.add(Warning, "socket", "systemctl restart cleatd.socket", "only root and the group %s can connect to %s (mode %04o), whatever cleatctl agent list says", socketGroup, e.Socket, mode)
		return
	}
	e.add(OK, "socket", "", "every user can connect to %s, and this machine's rules decide who has access", e.Socket)
}

func groupName(gid string) string {
	if group, err := user.LookupGroupId(gid); err == nil {
		return group.Name
	}
	return gid
}

// versions compares the member with this program; Advise compares the members
// with each other.
func (e *examination) versions() {
	switch member := e.Status.GetVersion(); {
	case e.Status == nil:
		e.add(Skipped, "version", "", "cleatctl is version %s; the member is down", e.Version)
	case strings.TrimPrefix(member, "v") != strings.TrimPrefix(e.Version, "v"):
		e.add(Warning, "version", "restart the member after an upgrade (systemctl restart cleatd), and use the cleatctl that was installed with cleatd", "the member runs version %s, but cleatctl is version %s", member, e.Version)
	default:
		e.add(OK, "version", "", "the member and cleatctl are version %s", e.Version)
	}
}
