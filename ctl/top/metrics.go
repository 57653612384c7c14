// SPDX-License-Identifier: Apache-2.0

package top

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

// metrics are one member's at one moment of its own clock.
type metrics struct {
	at       time.Time
	families map[string]*dto.MetricFamily
}

func parseMetrics(s *admin.StatusResponse) (metrics, error) {
	m := metrics{s.GetTime().AsTime(), map[string]*dto.MetricFamily{}}
	for _, raw := range s.GetMetrics() {
		family := new(dto.MetricFamily)
		if err := proto.Unmarshal(raw, family); err != nil {
			return m, fmt.Errorf("read the metrics of %s: %w", s.GetName(), err)
		}
		m.families[family.GetName()] = family
	}
	return m, nil
}

// filter selects the metrics whose label has one of the values. The zero value
// selects all.
type filter struct {
	label  string
	values []string
}

func (f filter) matches(m *dto.Metric) bool {
	if f.label == "" {
		return true
	}
	for _, pair := range m.GetLabel() {
		if pair.GetName() == f.label {
			return slices.Contains(f.values, pair.GetValue())
		}
	}
	return false
}

func (m metrics) sum(name string, f filter) (total float64) {
	for _, each := range m.families[name].GetMetric() {
		if f.matches(each) {
			total += each.GetCounter().GetValue() + each.GetGauge().GetValue()
		}
	}
	return total
}

// value is a metric without labels.
func (m metrics) value(name string) float64 { return m.sum(name, filter{}) }

// rate is the increase of a counter per second. It is zero after a restart of
// the member, which resets the counters.
func (m metrics) rate(before metrics, name string, f filter) float64 {
	increase, span := m.sum(name, f)-before.sum(name, f), m.at.Sub(before.at).Seconds()
	if increase < 0 || span <= 0 {
		return 0
	}
	return increase / span
}

// quantile estimates a quantile of what a histogram counted since an earlier
// sample: the upper bound of its bucket, or the lower bound of the last bucket,
// which has no upper one. It is zero if nothing was counted.
func (m metrics) quantile(before metrics, name string, f filter, q float64) time.Duration {
	now, was := m.buckets(name, f), before.buckets(name, f)
	bounds := slices.Sorted(maps.Keys(now))
	if len(bounds) == 0 {
		return 0
	}
	last := bounds[len(bounds)-1]
	total := now[last] - was[last]
	if total <= 0 {
		return 0
	}
	estimate := 0.0
	for _, bound := range bounds {
		if !math.IsInf(bound, 1) {
			estimate = bound
		}
		if now[bound]-was[bound] >= q*total {
			break
		}
	}
	return time.Duration(estimate * float64(time.Second))
}

// buckets are the cumulative counts by upper bound, including +Inf.
func (m metrics) buckets(name string, f filter) map[float64]float64 {
	counts := map[float64]float64{}
	for _, each := range m.families[name].GetMetric() {
		if !f.matches(each) {
			continue
		}
		for _, b := range each.GetHistogram().GetBucket() {
			counts[b.GetUpperBound()] += float64(b.GetCumulativeCount())
		}
		if h := each.GetHistogram(); h != nil && (len(h.GetBucket()) == 0 || !math.IsInf(h.GetBucket()[len(h.GetBucket())-1].GetUpperBound(), 1)) {
			counts[math.Inf(1)] += float64(h.GetSampleCount())
		}
	}
	return counts
}
