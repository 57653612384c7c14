// SPDX-License-Identifier: Apache-2.0

//go:build linux

package ctl

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/cleatd/cleat/ctl/internal/activity"
	"github.com/cleatd/cleat/ctl/layout"
)

// activityPage returns one view's part of a report, and its text in at most height lines,
// unless that is 0. The last column is the one that a narrow screen may cut.
func activityPage(r activity.Report, view string, width, height int) (activity.Report, []string) {
	part := activity.Report{Time: r.Time, Missing: r.Missing}
	var title string
	var rows table
	switch view {
	case "clients":
		part.Clients, title, rows = r.Clients, "clients", clientRows(r.Clients, r.Time)
	case "writes":
		part.Writes, title, rows = r.Writes, "written prefixes", prefixRows("WRITES/S", r.Writes, r.Time)
	case "reads":
		part.Reads, title, rows = r.Reads, "read prefixes", prefixRows("READS/S", r.Reads, r.Time)
	case "slow":
		part.Slow, title, rows = r.Slow, "slow requests", slowRows(r.Slow, r.Time)
	}
	if r.Time.IsZero() { // no sample has succeeded
		return part, nil
	}
	lines := []string{fmt.Sprintf("%s: %d, at %s", title, len(rows)-1, r.Time.Local().Format(time.TimeOnly))}
	for _, m := range r.Missing {
		lines = append(lines, layout.Wrap(m.String(), width)...)
	}
	lines = append(lines, "")
	if height > 0 {
		rows = rows[:min(len(rows), max(1, height-len(lines)))]
	}
	return part, append(lines, layout.Table(withDashes(rows), 0, false)...)
}

func clientRows(clients []activity.ClientLoad, now time.Time) table {
	rows := table{strings.Fields("USER ADDRESS REQ/S IN/S OUT/S TOTAL IDLE WATCHES LEASES MEMBERS")}
	for _, c := range clients {
		row := append([]string{c.User, c.Address}, loadCells(c.Load, now)...)
		rows = append(rows, append(row, humanize.Comma(c.Watchers), humanize.Comma(c.Leases), strings.Join(c.Members, ",")))
	}
	return rows
}

func prefixRows(rate string, prefixes []activity.PrefixLoad, now time.Time) table {
	rows := table{{rate, "IN/S", "OUT/S", "TOTAL", "IDLE", "PREFIX"}}
	for _, p := range prefixes {
		rows = append(rows, append(loadCells(p.Load, now), cmp.Or(p.Prefix, "(other)")))
	}
	return rows
}

func slowRows(requests []activity.SlowRequest, now time.Time) table {
	rows := table{strings.Fields("AGO TOOK CALL RESULT OUT USER ADDRESS MEMBER KEY")}
	for _, r := range requests {
		took := time.Duration(r.Seconds * float64(time.Second)).Round(time.Millisecond)
		rows = append(rows, []string{agoCell(r.Time, now), took.String(), r.Call, r.Result, humanize.IBytes(uint64(r.Sent)), r.User, r.Address, r.Member, r.Key})
	}
	return rows
}

func loadCells(l activity.Load, now time.Time) []string {
	rate := humanize.Comma(int64(l.Requests + 0.5))
	if l.Requests > 0 && l.Requests < 1 {
		rate = fmt.Sprintf("%.1g", l.Requests)
	}
	return []string{rate, humanize.IBytes(uint64(l.Received)), humanize.IBytes(uint64(l.Sent)), humanize.Comma(l.Total), agoCell(l.Last, now)}
}

func agoCell(then, now time.Time) string {
	if then.IsZero() {
		return ""
	}
	return secondsCell(max(0, int64(now.Sub(then).Seconds())))
}
