// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"errors"
	"fmt"
	"html"
	"os"
	"os/exec"
	"runtime"
)

// Launch opens an address in the user's browser, if there is a desktop. Other users can read
// command lines, so it passes a private file that redirects there. Call remove at the exit,
// also after an error.
func Launch(address string) (remove func(), err error) {
	opener := browserOpener()
	if opener == nil {
		return func() {}, nil
	}
	file, err := os.CreateTemp("", "cleat-ui-*.html")
	if err != nil {
		return func() {}, err
	}
	remove = func() { _ = os.Remove(file.Name()) } // its token is void by then
	_, err = fmt.Fprintf(file, `<!doctype html><meta http-equiv="refresh" content="0;url=%s">`, html.EscapeString(address))
	if err := errors.Join(err, file.Close()); err != nil {
		return remove, err
	}
	command := exec.Command(opener[0], append(opener[1:], file.Name())...)
	if err := command.Start(); err != nil {
		return remove, err
	}
	return remove, command.Process.Release() // it may be the browser itself, and outlive cleatctl
}

func browserOpener() []string {
	switch {
	case runtime.GOOS == "darwin":
		return []string{"open"}
	case runtime.GOOS == "windows":
		return []string{"rundll32", "url.dll,FileProtocolHandler"}
	case os.Getenv("SUDO_USER") != "", os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "":
		return nil
	}
	return []string{"setsid", "xdg-open"} // or Ctrl-C would also stop the browser
}
