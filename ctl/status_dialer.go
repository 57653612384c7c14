// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/client"
)

// chooseStatusDialer chooses the member that status and top ask.
func chooseStatusDialer(c *cli.Context) (dialer, error) {
	traces := []string{"/var/lib/cleat", "/etc/cleat/cleatd.toml"}
	for _, socket := range socketPaths() {
		traces = append(traces, filepath.Dir(socket))
	}
	return statusDialer(c, traces, chooseSocketDialer)
}

// statusDialer uses the local member if the machine has one, even if it is down: monitoring
// relies on that failure. traces are the files that a stopped member leaves.
func statusDialer(c *cli.Context, traces []string, local func(*cli.Context) (dialer, error)) (dialer, error) {
	if sourceOf(c, "endpoints") == fromCommandLine || sourceOf(c, "context") == fromCommandLine {
		return chooseDialer(c)
	}
	if c.String("socket") != "" {
		return local(c)
	}
	if _, hasMember := findSocket(traces); !hasMember {
		d, err := chooseDialer(c)
		switch {
		case err == nil && d.context != "":
			note(c, "no member on this machine: using context %s", d.context)
		case err == nil:
			note(c, "no member on this machine: using %s", strings.Join(d.endpoints, ","))
		}
		return d, err
	}
	d, err := local(c)
	name := c.String("context")
	if name == "" {
		name, _ = client.CurrentContext() // only for the hint
	}
	if name == "" {
		return d, err
	}
	if err == nil {
		if err = tryConnect(c.Context, d.socket); err == nil {
			return d, nil
		}
		err = explainSocket(d.socket, err)
	}
	return dialer{}, fmt.Errorf("%w; to ask the cluster that you are logged in to, add --context %s", err, name)
}
