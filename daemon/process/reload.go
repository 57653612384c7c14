// SPDX-License-Identifier: Apache-2.0

package process

import (
	"context"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
)

// SettingChange is a setting with the texts of its old and its new value.
type SettingChange struct{ Name, Old, New string }

// ReloadResult tells which settings have changed, and which will at the next restart.
type ReloadResult struct {
	Changed, Pending []SettingChange
	Err              error
}

// RequestReload asks for a reload of the settings, and waits for it. Its error is a gRPC status.
func (p *Process) RequestReload(ctx context.Context) (*admin.ReloadResponse, error) {
	done := make(chan ReloadResult, 1)
	select {
	case p.ReloadRequests <- done:
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	r := <-done
	if r.Err != nil {
		return nil, status.Error(codes.FailedPrecondition, OneLine(r.Err))
	}
	return &admin.ReloadResponse{Changed: adminSettings(r.Changed), Waiting: adminSettings(r.Pending)}, nil
}

func adminSettings(changes []SettingChange) (out []*admin.Setting) {
	for _, c := range changes {
		out = append(out, &admin.Setting{Name: c.Name, Old: c.Old, New: c.New})
	}
	return out
}

// NoteReloadFailure records why the last reload failed.
func (p *Process) NoteReloadFailure(why string) { p.reloadError.Store(&why) }

// NoteReloadSuccess forgets the failure of an earlier reload.
func (p *Process) NoteReloadSuccess() { p.reloadError.Store(nil) }

// ReloadFailure returns why the last reload failed, or "".
func (p *Process) ReloadFailure() string {
	if why := p.reloadError.Load(); why != nil {
		return *why
	}
	return ""
}

// StatusLine joins the parts of the line that systemctl status shows, and adds a failed reload.
func (p *Process) StatusLine(parts []string) string {
	if why := p.reloadError.Load(); why != nil {
		parts = append(parts, "configuration reload failed: "+*why)
	}
	return strings.Join(parts, "; ")
}
