// SPDX-License-Identifier: Apache-2.0

package register

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os/exec"
	"regexp"
	"strings"

	"github.com/cleatd/cleat/ctl/shell"
	"github.com/cleatd/cleat/internal/usertext"
)

// Check returns why a service is not healthy, or nil.
type Check func(context.Context) error

// ParseCheck returns the check that a text describes: tcp, http or https for the service's
// address, a URL such as tcp://HOST:PORT or http://HOST:PORT/PATH, or a command.
func ParseCheck(text string, r Record) (Check, error) {
	kind, _, isURL := strings.Cut(text, "://")
	isURL = isURL && scheme.MatchString(kind)
	if isURL {
		kind = strings.ToLower(kind)
	}
	known := kind == "tcp" || kind == "http" || kind == "https"
	switch {
	case text == "":
		return nil, errors.New("the check is empty: use tcp, http, https, a URL or a command")
	case !known && isURL:
		return nil, fmt.Errorf("the check cannot be a URL with %s://: use tcp://, http://, https:// or a command", kind)
	case !known && lacksScheme(text):
		return nil, errors.New("the check looks like a URL without a scheme: begin it with http://, https:// or tcp://")
	case !known:
		return func(ctx context.Context) error { return shell.Run(ctx, text) }, nil
	case !isURL && r.Port == 0:
		return nil, fmt.Errorf("the check %s needs an address with a port, not %s", text, r.Host)
	case !isURL:
		text += "://" + r.Address()
	}
	at, err := url.Parse(text)
	if err != nil || at.Hostname() == "" || kind == "tcp" && at.Port() == "" {
		return nil, fmt.Errorf("the check %q is not a URL such as %s://10.0.0.1:8080", withoutSecrets(text), kind)
	}
	if kind == "tcp" {
		return func(ctx context.Context) error { return connects(ctx, at.Host) }, nil
	}
	return func(ctx context.Context) error { return responds(ctx, at.String()) }, nil
}

var scheme = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9+.-]*$`)

// urlParts matches a password, a user, a query or a port.
var urlParts = regexp.MustCompile(`:.*@|^[^/]*@.*/|\?.*=|^[\w.-]+:\d+`)

// lacksScheme reports whether a text is the rest of a URL. A shell would print it, with its
// secrets, as a command that was not found.
func lacksScheme(text string) bool {
	words := strings.Fields(text)
	if len(words) != 1 || !urlParts.MatchString(words[0]) {
		return false
	}
	_, err := exec.LookPath(words[0])
	return err != nil
}

// withoutSecrets returns a URL, valid or not, without its user, password, query and
// fragment. Each of them may be a token.
func withoutSecrets(address string) string {
	kind, rest, _ := strings.Cut(address, "://")
	if end := strings.IndexAny(rest, "?#"); end >= 0 {
		if _, err := url.Parse(address); err != nil && strings.Contains(rest[end:], "@") {
			return kind + "://…" // either side of the @ may be the secret
		}
		rest = rest[:end]
	}
	return kind + "://" + rest[strings.LastIndex(rest, "@")+1:]
}

func connects(ctx context.Context, address string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	return conn.Close()
}

// responds accepts redirects without following them: they may lead to another machine.
func responds(ctx context.Context, address string) error {
	client := http.Client{
		Transport:     &http.Transport{DisableKeepAlives: true}, // a new connection shows that the service accepts them
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return err
	}
	request.Header.Set("User-Agent", "cleatctl-register")
	response, err := client.Do(request)
	if failed := (*url.Error)(nil); errors.As(err, &failed) {
		failed.URL = withoutSecrets(address)
	}
	if err != nil {
		return err
	}
	_ = response.Body.Close() // the status says enough
	if response.StatusCode < 200 || response.StatusCode > 399 {
		return fmt.Errorf("%s responds with %s", withoutSecrets(address), usertext.Line(response.Status))
	}
	return nil
}
