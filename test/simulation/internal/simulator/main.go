// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"runtime/pprof"
	"strconv"
	"strings"

	"github.com/cleatd/cleat/test/simulation/internal/host"
)

func main() {
	seed := flag.Uint64("seed", 1, "seed of everything that happens")
	without := flag.String("without", "", "`numbers` of faults to leave out, separated by commas")
	with := flag.String("with", "", "`names` of kinds of faults and features that the run must have, separated by commas")
	flag.Parse()
	if err := simulate(*seed, *with, *without); err != nil {
		fmt.Fprintln(os.Stderr, "simulator:", err)
		os.Exit(1)
	}
}

// simulate writes the report to standard output, and the log to standard error. After a
// violation the log ends with the stacks of all goroutines.
func simulate(seed uint64, with, without string) error {
	wanted := strings.Split(with, ",")
	if err := checkWanted(wanted); err != nil {
		return err
	}
	if err := host.Boot(seed); err != nil {
		return err
	}
	leftOut := map[int]bool{}
	for number := range strings.SplitSeq(without, ",") {
		if n, err := strconv.Atoi(number); err == nil {
			leftOut[n] = true
		}
	}
	c := newCluster(drawPlan(seed, wanted, leftOut), os.Stderr)
	go c.run()
	<-c.ended
	c.report.Without, c.report.Simulated, c.report.Trace = without, host.Now(), c.journal.trace()
	err := json.NewEncoder(os.Stdout).Encode(c.report)
	if err == nil && len(c.report.Violations) > 0 {
		err = pprof.Lookup("goroutine").WriteTo(os.Stderr, 1)
	}
	return err
}
