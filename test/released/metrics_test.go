// SPDX-License-Identifier: Apache-2.0

package released

import (
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	sampleName  = regexp.MustCompile(`^(\w+?)(_bucket|_sum|_count)?[{ ]`)
	sampleLabel = regexp.MustCompile(`[{,](\w+)="`)
)

// testMetrics lists each metric with its kind and its labels. Some are first
// counted a moment after the request that they count.
func (m member) testMetrics(t *testing.T) {
	socket, released := m.web(t), list{}
	if !*add {
		var err error
		released, err = readList("testdata/metrics.txt")
		if err != nil {
			t.Fatal(err)
		}
	}
	m.provoke(t)
	agent := startMember(t)
	line, complaint, code := m.ctl("", "token", "create", "--client=alice")
	if code == 0 {
		_, complaint, code = agent.ctl("", append(strings.Fields(line)[1:], "--agent")...)
	}
	if code != 0 {
		t.Fatalf("log in an agent: %s", complaint)
	}
	deadline := time.Now().Add(waitLimit / 3)
	for {
		_, text := responseOf(t, socket, "http://cleat/metrics")
		present := metricsIn(text)
		_, text = responseOf(t, agent.web(t), "http://cleat/metrics")
		maps.Copy(present, metricsIn(text))
		if len(released.missingFrom(present)) == 0 || time.Now().After(deadline) {
			check(t, "metrics", present)
			return
		}
		<-time.After(50 * time.Millisecond)
	}
}

// provoke does what is counted and what the other tests do not do.
func (m member) provoke(t *testing.T) {
	t.Helper()
	for _, url := range []string{"http://" + m.client, "https://" + m.client} { // neither shows a certificate
		response, err := http.Get(url)
		if err == nil {
			_, _ = io.Copy(io.Discard, response.Body)
			_ = response.Body.Close()
		}
	}
}

func metricsIn(text string) list {
	kinds, labels := map[string]string{}, map[string][]string{}
	for line := range strings.Lines(text) {
		if kind, is := strings.CutPrefix(line, "# TYPE "); is {
			name, kind, _ := strings.Cut(strings.TrimSpace(kind), " ")
			kinds[name] = kind
			continue
		}
		if strings.HasPrefix(line, "#") {
			continue
		}
		sample := sampleName.FindStringSubmatch(line)
		name := sample[1]
		if kinds[name] == "" {
			name += sample[2] // a name that only looks like a histogram's
		}
		for _, label := range sampleLabel.FindAllStringSubmatch(line, -1) {
			if name := name; label[1] != "le" && label[1] != "quantile" && !slices.Contains(labels[name], label[1]) {
				labels[name] = append(labels[name], label[1])
			}
		}
	}
	present := list{}
	for name, kind := range kinds {
		slices.Sort(labels[name])
		present[name] = strings.Join(append([]string{kind}, labels[name]...), " ")
	}
	return present
}
