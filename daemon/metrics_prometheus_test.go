// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/test/support/testprocess"
)

const (
	promtool   = "../.build/promtool"
	alertRules = "../packaging/prometheus/cleat.rules.yml"
)

// monitoring stands for a Prometheus that scrapes real members and agents. promtool evaluates
// the shipped rules as if their metrics stayed the same for longer than any alert waits.
type monitoring struct {
	t       *testing.T
	targets []*testMember
	client  *tls.Config     // if set, members are scraped at their client ports
	ahead   time.Duration   // the clock by which Prometheus and the status are judged
	seen    map[string]bool // the codes of the faults that the cases have caused
}

// expect waits until the status of a target has a fault with that text, or none has any if
// the text is empty, and exactly these alerts fire. Every fault must have one of them.
func (p *monitoring) expect(fault string, alerts ...string) {
	p.t.Helper()
	var faults doctor.Findings
	testprocess.Eventually(p.t, "the alerts fire", func() error {
		faults = p.faults()
		reported := slices.ContainsFunc(faults, func(f doctor.Finding) bool { return strings.Contains(f.What, fault) })
		if reported != (fault != "") {
			return fmt.Errorf("the faults are %q, want %q", faults, fault)
		}
		return errors.Join(checkAlerted(faults, alerts), p.checkFiring(alerts))
	})
	for _, f := range faults {
		p.seen[f.Code] = true
	}
}

func checkAlerted(faults doctor.Findings, firing []string) error {
	fires := func(alert string) bool { return slices.Contains(firing, alert) }
	for _, f := range faults {
		if !slices.ContainsFunc(alertsOf(f), fires) {
			return fmt.Errorf("none of %v is an alert for the fault %q", firing, f.What)
		}
	}
	return nil
}

// alertsOf returns the alerts of a fault. At least one of them must fire.
func alertsOf(f doctor.Finding) []string {
	for _, p := range health.Table() {
		if p.Code == f.Code {
			return p.Alerts
		}
	}
	switch f.Check { // cleatctl's own faults have no code
	case "leader":
		return []string{"CleatNoLeader"}
	case "member":
		return []string{
			"CleatMemberDown", "CleatMemberNotScraped", "CleatMemberUnreachable", "CleatMemberCorrupt",
			"CleatNoLeader", "CleatSecondCluster",
		}
	}
	return nil
}

// faults returns what cleatctl status reports at the targets that have a status.
func (p *monitoring) faults() (faults doctor.Findings) {
	for _, m := range p.targets {
		conn := m.grpcConn()
		s, err := admin.NewAdminClient(conn).Status(testContext(p.t), &admin.StatusRequest{Members: true})
		must(p.t, conn.Close())
		if err != nil {
			continue
		}
		for _, f := range doctor.Advise(s, time.Now().Add(p.ahead)) {
			if f.Grade == doctor.Fault {
				faults = append(faults, f)
			}
		}
	}
	return faults
}

func (p *monitoring) checkFiring(alerts []string) error {
	type object = map[string]any
	rules, err := filepath.Abs(alertRules)
	must(p.t, err)
	var series, firing []object
	for name, value := range p.samples() {
		series = append(series, object{"series": name, "values": strings.Repeat(fmt.Sprintf("%f ", value), 36)})
	}
	for _, alert := range alerts {
		firing = append(firing, object{"labels": fmt.Sprintf("{alertname=%q}", alert), "value": 1})
	}
	query := object{"expr": `group by (alertname) (ALERTS{alertstate="firing"})`, "eval_time": "35m", "exp_samples": firing}
	test, err := json.Marshal(object{
		"rule_files": []string{rules},
		"tests":      []object{{"interval": "1m", "input_series": series, "promql_expr_test": []object{query}}},
	})
	must(p.t, err)
	path := filepath.Join(p.t.TempDir(), "test.yml")
	must(p.t, os.WriteFile(path, test, 0o600))
	if out, err := exec.Command(promtool, "test", "rules", path).CombinedOutput(); err != nil {
		return fmt.Errorf("promtool: %w: %s", err, out)
	}
	return nil
}

// samples scrapes the targets, and returns the values of the series that the rules name.
func (p *monitoring) samples() map[string]float64 {
	rules, err := os.ReadFile(alertRules)
	must(p.t, err)
	samples := map[string]float64{}
	for i, m := range p.targets {
		target := fmt.Sprintf(`job="cleat",instance="%d"`, i)
		text, err := p.scrape(m)
		if err != nil {
			samples["up{"+target+"}"] = 0
			continue
		}
		for line := range strings.Lines(text + "up 1\n") {
			at := strings.LastIndex(line, " ")
			name, labels, _ := strings.Cut(strings.TrimSuffix(line[:at], "}"), "{")
			// promtool loads only 10,000 samples, and these raise no alert while they stay the same.
			countsRequests := strings.HasSuffix(name, "_bucket") || strings.HasPrefix(name, "grpc_")
			// One finding that is 0 suffices for CleatFindingsMissing.
			isAbsent := name == "cleat_findings" && line[at:] == " 0\n" && !strings.Contains(labels, `"disk-low"`)
			if line[0] == '#' || countsRequests || isAbsent || !strings.Contains(string(rules), name) {
				continue
			}
			value, err := strconv.ParseFloat(strings.TrimSpace(line[at:]), 64)
			must(p.t, err)
			if strings.HasSuffix(name, "_timestamp_seconds") { // promtool's clock starts at 0
				value -= float64(time.Now().Add(p.ahead).Unix())
			}
			samples[name+"{"+target+","+labels+"}"] = value
		}
	}
	return samples
}

func (p *monitoring) scrape(m *testMember) (string, error) {
	if p.client != nil {
		return fetchText(p.t, p.client, "https://"+m.d.process.Config().ListenClient+"/metrics")
	}
	return fetchText(p.t, nil, "http://"+m.d.process.Config().ListenMetrics+"/metrics")
}

// fetchText offers HTTP/2 and HTTP/1.1, as Prometheus does.
func fetchText(t *testing.T, client *tls.Config, url string) (string, error) {
	transport := &http.Transport{TLSClientConfig: client.Clone(), ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(testContext(t), http.MethodGet, url, nil)
	must(t, err)
	response, err := transport.RoundTrip(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return "", httpStatusError(response.StatusCode)
	}
	text, err := io.ReadAll(response.Body)
	return string(text), err
}

type httpStatusError int

func (e httpStatusError) Error() string { return http.StatusText(int(e)) }
