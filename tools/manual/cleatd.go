// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon/settings"
)

const (
	daemonWords = `cleatd runs one member of a cleat cluster, a replicated key-value store that speaks
etcd's v3 API. Clients connect over the network with mutual TLS, or on this machine
through a Unix socket, where the kernel identifies the user.

With an empty data directory, cleatd waits, and serves no data. "cleatctl init" creates a
cluster with one member and its own certificate authority. To add a machine, run
"cleatctl invite" on a member and the printed command on the new machine; see
cleatctl-init(1) and cleatctl-join(1). For throwaway data, --init-if-empty or the variable
CLEATD_INIT_IF_EMPTY=true creates the cluster at the start. It is no setting of cleatd.toml.

Every setting is a key in the configuration file, an environment variable CLEATD_NAME,
and a flag. Variables override the file, and flags override both; cleatd.toml(5) describes
all settings.`

	daemonUnits = `The package enables cleatd.socket, which starts cleatd.service when a client first
connects to /run/cleat/cleat.sock, and at every boot. The optional cleatd-net.socket keeps
the network listeners open while the service restarts; a comment in the unit explains when
to use it.

The service can only write to its own directories below /var/lib, /etc and /run. If
data-dir is elsewhere, permit it in the unit:

  # systemctl edit cleatd
  [Service]
  ReadWritePaths=/srv/cleat

If the configuration is invalid, the data directory is corrupt, or another problem needs
an administrator, cleatd exits with code 2 and is not restarted. After five starts within
two minutes, systemd refuses another until "systemctl reset-failed cleatd.service cleatd.socket".
If an address to listen on, or its DNS name, does not exist yet, the start waits for it.

To join a cluster automatically, put the token into /etc/credstore/cleatd.join-token (mode
0600), and join = "HOST:2380" into the configuration file. A cluster token, the secret with which
all machines form and join the cluster unattended, belongs in /etc/credstore/cleatd.cluster-token. With a token of "cleatctl token
create" in /etc/credstore/cleatd.agent-token, and join = "HOST:2381", the machine becomes an
agent instead, as with "cleatctl login --agent". A key for JSON Web Tokens belongs
in /etc/credstore/cleatd.jwt-key, which the service reads as
/run/credentials/cleatd.service/jwt-key. The keys for backups in an S3 bucket belong in
/etc/credstore/cleatd.s3-keys: see backup-to in cleatd.toml(5).

The cluster key is another secret: it decrypts the CA's private keys, and is stored in pki/cluster.key. To have
it on disk only encrypted, as a systemd credential, type:

  # cleatctl ca key export cluster-key.age
  # cleatctl ca key seal

If the key is not sealed, the service also accepts it in plain text, as "cleatctl ca key decrypt"
prints it, in /etc/credstore/cleatd.cluster.key (mode 0600).`

	daemonHangup = `Reload the configuration and the certificates. The log lists settings that need a restart. An invalid configuration changes nothing. cleatd reload does the same and reports the result.`

	daemonTerminate = `Transfer leadership, finish the requests in flight, and exit.`

	daemonExit = `0: stopped normally. 1: failure; the log explains it. 2: an administrator must act:
the configuration is invalid, the data directory is corrupt or belongs to another member, or
the member was removed from its cluster.`
)

// daemonPages are cleatd(8) and a page for each of its commands.
func daemonPages(app *cli.App) []page {
	first := page{name: app.Name, section: 8, what: app.Usage}
	first.heading("synopsis")
	fmt.Fprintf(&first.body, "%s [%s]...\n", bold(app.Name), italic("FLAG"))
	first.heading("description")
	first.words(daemonWords)
	first.heading("flags")
	first.flags(app.VisibleFlags())
	first.heading("commands")
	see := []string{"cleatctl(1)", "cleatd.toml(5)"}
	pages := []page{}
	for _, c := range app.VisibleCommands() {
		if c.Name == "help" {
			continue
		}
		first.item(fmt.Sprintf(".BR %s (8)", literal(pageName(app.Name, c))), c.Usage)
		see = append(see, pageName(app.Name, c)+"(8)")
		pages = append(pages, daemonCommandPage(app.Name, c))
	}
	first.heading("under systemd")
	first.words(daemonUnits)
	first.heading("signals")
	first.item("SIGHUP", daemonHangup)
	first.item("SIGTERM, SIGINT", daemonTerminate)
	first.heading("exit status")
	first.words(daemonExit)
	first.heading("files")
	first.item(italic("/etc/cleat/cleatd.toml"), "The settings.")
	first.item(italic("/etc/cleat/conf.d/*.toml"), "Settings that override those.")
	first.item(italic("/var/lib/cleat"), "The data of the member, including its private keys. Whatever the mode of this directory, cleatd makes the data accessible to its own user alone.")
	first.item(italic("/run/cleat/cleat.sock"), "The Unix socket for applications on this machine.")
	first.seeAlso(see...)
	return append([]page{first}, pages...)
}

func daemonCommandPage(above string, c *cli.Command) page {
	p := page{name: pageName(above, c), section: 8, what: c.Usage}
	p.heading("synopsis")
	p.synopsis(above+" "+c.Name, c)
	p.descriptionOf(c)
	p.ownFlags(c)
	p.examplesOf(c)
	p.seeAlso("cleatd(8)", "cleatctl(1)", "cleatd.toml(5)")
	return p
}

func daemonCompletion() string {
	words := []string{"check", "join", "recover", "reload", "restore", "salvage", "--config", "--help", "--version"}
	for _, s := range settings.All() {
		words = append(words, "--"+s.Name)
	}
	return "complete -o bashdefault -o default -W '" + strings.Join(words, " ") + "' cleatd\n"
}
