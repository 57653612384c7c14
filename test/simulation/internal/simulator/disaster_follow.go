// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"math"
	"path/filepath"
	"strings"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// moveToSecondSite lets a new cluster follow the current one and take over: behind a
// fence, which loses no write, or by force after the loss of all members.
func (a *aftermath) moveToSecondSite() *machine {
	follow, first := a.followCommand(), a.members()
	revision := a.readAll(first[0]).Header.Revision
	site := a.addMachine(voter)
	site.start()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	a.storm(func() {
		go func() {
			for ; ctx.Err() == nil; time.Sleep(restartDelay) {
				_, _ = site.cleatctl(ctx, follow...) // systemd restarts it
			}
		}()
	})
	a.insist(ruleProcedure, "the second site", func(context.Context) error {
		if r := a.readAll(site); r.Header.Revision < revision {
			return fmt.Errorf("it has revision %d; want %d", r.Header.Revision, revision)
		}
		return nil
	})
	a.admit(site)
	a.agentsFind = false // it has a CA of its own
	promised, takeOver := int64(math.MaxInt64), append(follow, "--take-over", "--fence")
	if a.oneIn(2) {
		a.storm(func() { a.lost = append(a.lost, a.crash(first...)) })
		promised, takeOver = site.served.revision, []string{"follow", "--take-over", "--force"}
	}
	a.storm(func() {
		stop()
		a.insist(ruleProcedure, "the take-over", func(ctx context.Context) error {
			_, err := site.cleatctl(ctx, takeOver...)
			if err != nil && strings.Contains(err.Error(), "follows no other") { // an earlier attempt has succeeded
				return nil
			}
			return err
		})
	})
	if a.lost == nil {
		time.Sleep(3 * time.Second) // the clients of the first site keep trying
		a.reach(stateTakenOver)
	}
	a.found(site, promised)
	return site
}

// followCommand issues a certificate, and returns the command that follows all members.
func (a *aftermath) followCommand() []string {
	dir := filepath.Join(host.Root, fmt.Sprintf("follower-%x", a.current.id))
	a.insist(ruleProcedure, "the follower's certificate", func(ctx context.Context) error {
		_, err := a.administer(ctx, "cert", "issue", "root", "--force", "--out", dir)
		return err
	})
	var from []string
	for _, m := range a.members() {
		from = append(from, "https://"+m.address(clientPort))
	}
	return []string{
		"follow", "--from", strings.Join(from, ","),
		"--cacert", filepath.Join(dir, "ca.crt"), "--cert", filepath.Join(dir, "root.crt"), "--key", filepath.Join(dir, "root.key"),
	}
}
