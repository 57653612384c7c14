// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
)

var (
	compareMemory = flag.Bool("compare", false, "compare the loads that etcd and cleat serve in the same memory")
	uncapped      = flag.Bool("uncapped", false, "with -compare: also raise the loads that take long until etcd fails")
)

var comparedLimits = [...]int{256 << 20, 512 << 20, 2 << 30}

// targetPercent is the part of etcd's last good load that cleat should serve.
const targetPercent = 80

// TestMemory_ComparedWithEtcd raises the load of each pattern until etcd fails, and prints how
// much of that load cleat serves in the same memory. cleat also gets twice the load at which etcd
// failed. It may refuse any load, but it must not exit, hang or fail without a reason. A row
// below the target is reported, and does not fail the test.
//
// The subtests are named LIMIT/PATTERN/STORE/LOAD. The first three can be selected:
//
//	make compare-memory ROWS='256M/clients'
//	make compare-memory ROWS='/large-list/cleat'   # compares with the pattern's estimate
func TestMemory_ComparedWithEtcd(t *testing.T) {
	if !*compareMemory {
		t.Skip("needs -compare: make compare-memory")
	}
	if os.Geteuid() != 0 {
		t.Skip("only root may create cgroups: sudo make compare-memory")
	}
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // leaves more CPU time to the stores
	var rows []row
	for i, limit := range comparedLimits {
		t.Run(fmt.Sprint(limit>>20, "M"), func(t *testing.T) {
			wantLimitEnforced(t, limit)
			for _, p := range patterns(t) {
				t.Run(p.name, func(t *testing.T) { rows = append(rows, compare(t, p, limit, p.estimates[i])) })
			}
		})
	}
	fmt.Print("\n", table(patterns(t), rows), "\n")
}

// row is the result of one pattern with one limit.
type row struct {
	pattern     pattern
	limit       int
	etcd, cleat search
}

func compare(t *testing.T, p pattern, limit, estimate int) row {
	r := row{pattern: p, limit: limit}
	most := p.most
	if !*uncapped {
		most = min(most, p.enough)
	}
	const precision = 1.2
	// good and overload stay at the estimate if etcd is not selected.
	good, overload := min(most, estimate), most
	if estimate < most {
		overload = rounded(2 * precision * float64(estimate))
	}
	t.Run("etcd", func(t *testing.T) {
		r.etcd = search{trial: newContender(t, p, limit, startEtcd).try, most: most}
		r.etcd.try(good)
		r.etcd.narrow(precision)
		if r.etcd.good == 0 {
			t.Fatalf("etcd serves no load: %s", r.etcd.failure.reason)
		}
		good, overload = r.etcd.good, cmp.Or(2*r.etcd.bad, most)
	})
	t.Run("cleat", func(t *testing.T) {
		c := newContender(t, p, limit, startCleat)
		c.mustSurvive = true
		r.cleat = search{trial: c.try, most: min(p.most, overload)}
		// The ratio is exact at the two loads that decide a row, and coarse elsewhere.
		for _, n := range []int{r.cleat.most, good, (good*targetPercent + 99) / 100} {
			if r.cleat.good == 0 && (r.cleat.bad == 0 || n < r.cleat.bad) {
				r.cleat.try(n)
			}
		}
		r.cleat.narrow(1.6)
	})
	return r
}

// search encloses the largest load that a store serves. It assumes that smaller ones are served.
type search struct {
	trial func(load int) outcome
	most  int // no larger load is tried

	good    int     // the largest load that was served, or zero
	bad     int     // the smallest load that was not, or zero
	failure outcome // of bad
	fatal   string  // the last outcome that failed the test, with its load
}

func (s *search) try(load int) {
	o := s.trial(load)
	if o.fatal {
		s.fatal = fmt.Sprintf("%s at %s", o.reason, thousands(load))
	}
	if o.reason == "" {
		s.good = load
		return
	}
	s.bad, s.failure = load, o
	if o.served > s.good {
		s.good, s.bad = o.served, o.served+1
	}
}

// narrow tries loads until bad is at most a factor above good. It looks for a missing bound
// in growing steps, and then bisects. One load must have been tried.
func (s *search) narrow(factor float64) {
	for step := factor * 0.99; ; step = min(2, step*factor) { // rounded, the first step is within the factor
		good, bad := float64(s.good), float64(s.bad)
		switch {
		case s.good == s.most || s.bad == s.good+1:
			return
		case s.bad == 0:
			s.try(min(s.most, max(s.good+1, rounded(good*step))))
		case s.good == 0:
			s.try(min(s.bad-1, max(1, rounded(bad/step))))
		case bad > good*factor:
			s.try(min(s.bad-1, max(s.good+1, rounded(math.Sqrt(good*bad)))))
		default:
			return
		}
	}
}

// rounded returns the nearest integer with three significant digits.
func rounded(x float64) int {
	unit := math.Pow(10, max(0, math.Floor(math.Log10(x))-2))
	return int(math.Round(x/unit) * unit)
}

// table returns the rows in Markdown, followed by those that miss the target or fail the test.
func table(order []pattern, rows []row) string {
	var text, notes strings.Builder
	text.WriteString("| Pattern | Limit | etcd | cleat | Ratio | Above that, etcd | Above that, cleat |\n|---|---:|---:|---:|---:|---|---|\n")
	for _, p := range order {
		title := p.title
		for _, r := range rows {
			if r.pattern.name != p.name {
				continue
			}
			limit := fmt.Sprint(r.limit>>20, " MiB")
			if r.limit >= 1<<30 {
				limit = fmt.Sprint(r.limit>>30, " GiB")
			}
			fmt.Fprintf(&text, "| %s | %s | %s | %s | %s | %s | %s |\n", title, limit, r.etcd.lastGood(), r.cleat.lastGood(), r.ratio(), r.etcd.failure.summary, r.cleat.failure.summary)
			title = ""
			if r.cleat.bad > 0 && 100*r.cleat.good < targetPercent*r.etcd.good {
				fmt.Fprintf(&notes, "\nBelow %d %%: %s with %s, at %s: %s", targetPercent, p.name, limit, thousands(r.cleat.bad), r.cleat.failure.reason)
			}
			if r.cleat.fatal != "" {
				fmt.Fprintf(&notes, "\nFAILED: %s with %s: %s", p.name, limit, r.cleat.fatal)
			}
		}
	}
	return text.String() + notes.String()
}

func (s search) lastGood() string {
	switch {
	case s.trial == nil:
		return "not run"
	case s.bad == 0:
		return "at least " + thousands(s.good)
	}
	return thousands(s.good)
}

// ratio is empty if it is unknown, as when both stores have served the largest load.
func (r row) ratio() string {
	if r.etcd.good == 0 || r.cleat.trial == nil || r.etcd.bad == 0 && r.cleat.bad == 0 {
		return ""
	}
	percent := fmt.Sprint(100*r.cleat.good/r.etcd.good, " %")
	switch {
	case r.cleat.bad == 0:
		return "at least " + percent
	case r.etcd.bad == 0:
		return "at most " + percent
	}
	return percent
}

func thousands(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", thousands(n/1000), n%1000)
}
