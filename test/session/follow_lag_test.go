// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestFollow_SecondSiteReportsItsLag(t *testing.T) {
	t.Parallel()
	data := "--data-dir=" + filepath.Join(testprocess.TempDir(t), "data")
	first, second := startCleatd(t), startCleatd(t, data)
	from := first.Endpoint()
	await := func(want string, healthy bool, metric func(seconds float64) bool) {
		t.Helper()
		testprocess.Eventually(t, "the status has "+want, func() error {
			if out, _, ok := second.ctl(t, "status"); ok != healthy || !strings.Contains(out, want) {
				return fmt.Errorf("it is\n%s", out)
			}
			return nil
		})
		status, err := admin.NewAdminClient(faultyClient(t, nil, second.Endpoint()).ActiveConnection()).
			Status(t.Context(), &admin.StatusRequest{Metrics: []string{"cleat_follow_lag_seconds"}})
		var lag dto.MetricFamily
		if err != nil || len(status.Metrics) != 1 || proto.Unmarshal(status.Metrics[0], &lag) != nil || !metric(lag.Metric[0].Gauge.GetValue()) {
			t.Errorf("with %q the metric is %v, %v", want, &lag, err)
		}
	}
	stopAnHourAgo := func() {
		t.Helper()
		calls := admin.NewFollowClient(faultyClient(t, nil, second.Endpoint()).ActiveConnection())
		if _, err := calls.Replay(t.Context(), &admin.ReplayRequest{Lag: durationpb.New(time.Hour)}); err != nil {
			t.Fatal(err)
		}
	}
	first.must(t, "put k v")
	second.followOnce(t, from)
	stopAnHourAgo()
	second.Kill()
	second = startCleatd(t, data)
	await("has made in the last 1h0m", false, func(s float64) bool { return s >= 3600 })

	follower := second.startFollow(t, from)
	for range 2 { // the source is idle
		await("with a lag of at most", true, func(s float64) bool { return s > 0 && s < 3600 })
		stopAnHourAgo()
	}
	follower.Stop()
	stopAnHourAgo()

	declined, errNo := newFollower(t, nil, faultyClient(t, nil, second.Endpoint())), errors.New("no")
	declined.Confirm = func(string) error { return errNo }
	if err := declined.TakeOverWithoutSource(t.Context()); !errors.Is(err, errNo) {
		t.Errorf("a declined take-over: %v", err)
	}
	if out := second.must(t, "follow --take-over --force"); !strings.HasPrefix(out, "This cluster is at revision 2, and may lack the source's changes of the last 1h0m") {
		t.Errorf("the take-over printed %s", out)
	}
	await("No problems found", true, func(s float64) bool { return s == 0 })
}

// A follower that reaches the source, but whose changes do not arrive, must not look current.
func TestFollow_ConfirmsOnlyARevisionThatHasArrived(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	first.must(t, "put k 1")
	second.followOnce(t, first.Endpoint())
	first.must(t, "put k 2")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var polls atomic.Int32
	var held atomic.Bool
	release := make(chan struct{})
	here := faultyClient(t, func(method string, request any, call func() error) error {
		r, _ := request.(*admin.ReplayRequest)
		switch {
		case len(r.GetEvents()) > 0:
			held.Store(true)
			select {
			case <-release:
			case <-ctx.Done():
			}
		case method == "State" && held.Load() && polls.Add(1) == 3:
			close(release)
		case r.GetLag() != nil:
			if polls.Load() < 3 {
				t.Error("the follower has confirmed a revision that is missing")
			}
			stop()
		}
		return call()
	}, second.Endpoint())
	if err := newFollower(t, faultyClient(t, nil, first.Endpoint()), here).Run(ctx); err != nil {
		t.Error(err)
	}
}

// The command line is that of cleatctl-follow.service.
func TestFollow_ContextWaitsForTheMemberAndRenewsItsCertificate(t *testing.T) {
	t.Parallel()
	first, login := startWithCA(t), remoteMachine{t.TempDir()}
	first.must(t, "role add root")
	login.must(t, first.createToken(t, "--client follower --role root --cert-ttl 30s")+" --context source")
	context := filepath.Join(login.config, "cleat", "contexts", "source")
	socket := "--socket=" + filepath.Join(testprocess.TempDir(t), "cleat.sock")
	serial := func() string {
		bundle, err := client.Load(context)
		if err != nil {
			t.Fatal(err)
		}
		return bundle.Certificate().SerialNumber.String()
	}
	issued := serial()
	follower := testprocess.Start(t, exec.Command(program(t, cleatctl), socket, "follow", "--retry", "--context", context))
	follower.Await(t, "trying again", 1)
	second := startCleatd(t, socket)
	follower.Await(t, "Following cluster", 1)
	testprocess.Eventually(t, "the certificate is renewed", func() error {
		if serial() == issued {
			return errors.New("it is the first one")
		}
		return nil
	})
	second.must(t, "follow --take-over --context "+context)
	if code := follower.Wait(); code != 0 {
		t.Errorf("after the take-over the follower exited with %d", code)
	}
	if _, stderr, ok := second.ctl(t, "follow --retry --context "+context); ok || !strings.Contains(stderr, handedOver) {
		t.Errorf("a refusal: %s", stderr)
	}
}
