// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// speedup divides the delays and the ranges of the shipped rules, so that "for: 3m" takes six
// seconds. Their thresholds stay as they are.
const speedup = 30

const scrapeInterval = time.Minute / speedup

// firstSite selects the alerts of the three members.
const firstSite = `job="cleat"`

// prometheus is a real Prometheus with the shipped rules.
type prometheus struct {
	life    *life
	address string
}

// startPrometheus follows "Monitoring". The members serve their outside certificates to it.
func (l *life) startPrometheus() *prometheus {
	p := &prometheus{life: l, address: l.newHost() + metricsPort}
	p.issueCertificate()
	shipped, err := os.ReadFile(testprocess.Program(l.t, "packaging/prometheus/cleat.rules.yml"))
	l.must(err)
	rules := accelerate(string(shipped))
	l.writeFile("cleat.rules.yml", rules)
	l.writeFile("site.rules.yml", strings.ReplaceAll(rules, firstSite, `job="site"`))
	config := l.writeFile("prometheus.yml", fmt.Sprintf(`
global: {scrape_interval: %[1]v, evaluation_interval: %[1]v}
rule_files: [cleat.rules.yml, site.rules.yml]
scrape_configs:
  - job_name: cleat
    scheme: https
    tls_config: {ca_file: corp.crt, cert_file: prom/prom.crt, key_file: prom/prom.key}
    file_sd_configs: [{files: [targets/members.json], refresh_interval: %[1]v}]
  - {job_name: site, file_sd_configs: [{files: [targets/site.json], refresh_interval: %[1]v}]}
  - {job_name: agent, static_configs: [{targets: [%q]}]}
`, scrapeInterval, l.agent.host+metricsPort))
	l.must(os.Mkdir(l.path("targets"), 0o700))
	l.newService("prometheus", 0).start(testprocess.Program(l.t, ".build/prometheus"),
		"--config.file", config, "--storage.tsdb.path", l.path("prometheus"), "--web.listen-address", p.address,
		"--query.lookback-delta", (5 * time.Minute / speedup).String())
	return p
}

var ruleDuration = regexp.MustCompile(`(for: |\[)(\d+[mh])\b`)

func accelerate(rules string) string {
	return ruleDuration.ReplaceAllStringFunc(rules, func(match string) string {
		parts := ruleDuration.FindStringSubmatch(match)
		d, _ := time.ParseDuration(parts[2]) // the pattern admits only valid ones
		return fmt.Sprintf("%s%ds", parts[1], d/speedup/time.Second)
	})
}

func (p *prometheus) issueCertificate(flags ...string) {
	p.life.members[0].ctl(append([]string{"cert", "issue", "prom", "--out", p.life.path("prom")}, flags...)...)
}

func (p *prometheus) setTargets(file string, addresses ...string) {
	p.life.writeFile("targets/"+file+".json", `[{"targets": ["`+strings.Join(addresses, `", "`)+`"]}]`)
}

// series is one result of a query.
type series struct {
	Metric map[string]string
	Value  [2]any // the time, and the number as a string
}

func (p *prometheus) query(expression string) ([]series, error) {
	client := http.Client{Timeout: requestTimeout}
	response, err := client.Get("http://" + p.address + "/api/v1/query?query=" + url.QueryEscape(expression))
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	var body struct {
		Error string
		Data  struct{ Result []series }
	}
	err = json.NewDecoder(response.Body).Decode(&body)
	return body.Data.Result, errors.Join(err, require(body.Error == "", "%s: %s", expression, body.Error))
}

func (p *prometheus) awaitSeries(expression string) (found []series) {
	p.life.t.Helper()
	p.life.await("Prometheus has "+expression, func() (err error) {
		found, err = p.query(expression)
		if err != nil || len(found) > 0 {
			return err
		}
		alerts, err := p.query("ALERTS")
		return errors.Join(err, fmt.Errorf("its alerts are %v", alerts))
	})
	return found
}

func (p *prometheus) value(expression string) float64 {
	value, err := strconv.ParseFloat(fmt.Sprint(p.awaitSeries(expression)[0].Value[1]), 64)
	p.life.must(err)
	return value
}

func (p *prometheus) awaitAlert(name, labels string) {
	p.life.t.Helper()
	p.awaitSeries(fmt.Sprintf(`ALERTS{alertstate="firing", alertname=%q, %s}`, name, labels))
	p.life.logf("    alert %s", name)
	p.life.count("alerts that showed a fault: "+name, 1)
}

// checkQuiet fails if an unexpected alert was in one of the states within a time before now, or if
// Prometheus lacks a target. Two alerts are true of the healthy cluster, so their metrics are checked
// instead: the handshakes of one host fail, the intruders', and each corruption was one repair.
func (p *prometheus) checkQuiet(states string, within time.Duration, expected ...string) error {
	exempt := strings.Join(append(expected, "CleatHandshakesFail", "CleatMemberRepaired"), "|")
	found, err := p.query(fmt.Sprintf(`
		last_over_time(ALERTS{alertstate=~%[1]q, alertname!~%[5]q}[%[2]dms])
		or last_over_time(cleat_tls_failing_clients[%[2]dms]) > 1
		or last_over_time(cleat_repairs_recent[%[2]dms]) > %[3]d
		or absent(count(count_over_time(up[%[2]dms])) == %[4]d)`,
		states, max(within, 2*scrapeInterval).Milliseconds(), p.life.corruptions, len(p.life.machines()), exempt))
	return errors.Join(err, require(len(found) == 0, "Prometheus has %v", found))
}
