// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

func TestStatus_DoesNotReplaceTheLocalMember(t *testing.T) {
	stopped, missing, running := t.TempDir(), filepath.Join(t.TempDir(), "missing"), new(fakeAdmin).open(t)
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	t.Setenv("ETCDCTL_ENDPOINTS", "other:1") // never dialed
	for name, c := range map[string]struct{ trace, socket, context, flags, want string }{
		"the member is stopped":         {stopped, "", "", "", "failed: no socket"},
		"and the user is logged in":     {stopped, "", "prod", "", "failed: no socket; to ask the cluster that you are logged in to, add --context prod"},
		"the socket cannot be opened":   {stopped, missing, "prod", "", "add --context prod"},
		"the member runs":               {stopped, running, "prod", "", "chosen: [" + running},
		"a flag selects another":        {stopped, running, "", "--endpoints=flag:1", "chosen: [flag:1]"},
		"the machine has had no member": {missing, "", "", "", "no member on this machine: using other:1\nchosen: [other:1]"},
	} {
		t.Setenv("CLEATCTL_CONTEXT", c.context)
		var got strings.Builder
		app := newApp(strings.NewReader(""), &got, &got)
		app.Action = func(line *cli.Context) error {
			d, err := statusDialer(line, []string{c.trace}, func(*cli.Context) (dialer, error) {
				if c.socket == "" {
					return dialer{}, errors.New("no socket")
				}
				return dialer{socket: c.socket, endpoints: []string{c.socket}}, nil
			})
			fmt.Fprint(&got, "chosen: ", d.endpoints)
			return err
		}
		if err := app.Run(strings.Fields("cleatctl " + c.flags)); err != nil {
			fmt.Fprint(&got, "failed: ", err)
		}
		if !strings.Contains(got.String(), c.want) {
			t.Errorf("%s: want %q in %q", name, c.want, got.String())
		}
	}
}
