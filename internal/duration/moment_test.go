// SPDX-License-Identifier: Apache-2.0

package duration

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func TestParseTime_AsPeopleWriteTimes(t *testing.T) {
	zone := time.FixedZone("CET", 3600)
	now := time.Date(2026, 3, 1, 9, 30, 15, 500, zone)
	day := func(month time.Month, day, hour, minute, second int) time.Time {
		return time.Date(2026, month, day, hour, minute, second, 0, zone)
	}
	for text, want := range map[string]time.Time{
		"now": now, "10m": now.Add(-10 * time.Minute), "10 minutes ago": now.Add(-10 * time.Minute), "1 Hour Ago": now.Add(-time.Hour),
		"-10min": now.Add(-10 * time.Minute), "1d": now.Add(-24 * time.Hour), " 2 weeks ago\r\n": now.Add(-14 * 24 * time.Hour), "0": now,
		"09:00": day(3, 1, 9, 0, 0), "9:00": day(3, 1, 9, 0, 0), "14:00": day(2, 28, 14, 0, 0), "09:30:15": day(3, 1, 9, 30, 15), "09:30:16": day(2, 28, 9, 30, 16),
		"today": day(3, 1, 0, 0, 0), "yesterday": day(2, 28, 0, 0, 0), "Yesterday 14:00": day(2, 28, 14, 0, 0), "today 23:00": day(3, 1, 23, 0, 0),
		"2026-02-03": day(2, 3, 0, 0, 0), "2026-02-03 14:00": day(2, 3, 14, 0, 0), "2026-02-03T14:00": day(2, 3, 14, 0, 0),
		"2026-02-03 14:00:05": day(2, 3, 14, 0, 5), "2026-02-03T14:00:05Z": day(2, 3, 15, 0, 5), "2026-02-03T14:00Z": day(2, 3, 15, 0, 0),
		"2026-02-03 14:00 UTC": day(2, 3, 15, 0, 0), "2026-02-03 14:00:05 +0200": day(2, 3, 13, 0, 5), "2026-02-03T14:00:05+02:00": day(2, 3, 13, 0, 5),
		"2026-02-03 14:00 CET": day(2, 3, 14, 0, 0), "@1770123605": day(2, 3, 14, 0, 5),
		"Feb  3 14:00:05": day(2, 3, 14, 0, 5), "Feb 03 14:00:05": day(2, 3, 14, 0, 5), "Dec 31 23:00:00": day(0, 31, 23, 0, 0),
	} {
		if got, err := ParseTime(text, now); err != nil || !got.Equal(want) {
			t.Errorf("%q: %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range []string{
		"", "ago", "soon", "10", "25:00", "14", "now 14:00", "tomorrow", "yesterday noon", "2026-13-01", "2026-02-30", "2026-02-03 14:00 PST",
		"@", "@1e9", "@999999999999999", "1 month ago", "10m ago ago",
	} {
		if got, err := ParseTime(text, now); err == nil {
			t.Errorf("%q was read as %v", text, got)
		}
	}
}

func mustZone(t testing.TB, tz string) *time.Location {
	t.Helper()
	zone, err := time.LoadLocation(tz)
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

const berlin = "Europe/Berlin"

func TestParseTime_AsProgramsPrintTimes(t *testing.T) {
	now := time.Date(2026, 12, 1, 9, 0, 0, 0, mustZone(t, berlin))
	want := time.Date(2026, 5, 1, 12, 0, 30, 0, time.UTC)
	for _, text := range []string{
		"Fri May  1 14:00:30 CEST 2026", "Fri May  1 02:00:30 PM CEST 2026", "Fri 01 May 2026 02:00:30 PM CEST", "Fri  1 May 14:00:30 CEST 2026",
		"Fri May  1 15:00:30 +03 2026", "Fri, 01 May 2026 14:00:30 +0200", "2026-05-01T14:00:30,000000000+02:00", "2026-05-01 14:00:30+02:00", // date
		"Fri 2026-05-01 14:00:30 CEST", "Fri 2026-05-01 12:00:30 UTC; 1h 5min ago", // systemctl
		"May 01 14:00:30.000000", "2026-05-01T14:00:30+0200", "2026-05-01T14:00:30.000000+02:00", "1777636830.000000", "@1777636830.0", // journalctl
		"Fri May 1 05:00:30 2026 -0700", "Fri May 1 14:00:30 2026", // git log
		"20260501T120030Z", "20260501T140030", "/var/backups/cleat-00000000000000ab-20260501T120030Z-r7.db",
		"cleat-00000000000000ab-20260501T120030Z-manual-r7.db", "cleat-00000000000000ab-20260501T120030Z-r7.db.age",
		"Friday 01 May 2026 05:30:30 PM +0530", "Fri May  1 09:30:30 -0230 2026", "2026-05-01 2:00:30\u202fpm", "2026-05-01 2:00:30 PM CEST",
		"2026-05-01 14:00:30 GMT+2", "2026-05-01 09:00:30 GMT-3", "2026-05-01 17:30:30 UTC+5:30", "2026-05-01t12:00:30z",
	} {
		if got, err := ParseTime(text, now); err != nil || !got.Equal(want) {
			t.Errorf("%q: %v, %v, want %v", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"Mar 29 02:30:00": "skipped", "Fri 2026-05-01 14:00:30 PDT": "the zone PDT", "2026-03-29 02:30": "skipped",
		"2026-05-01 14:00 CET+1": "not a time", "2026-05-01 14:00 +01 +02": "not a time", "2026-05-01-14:00": "not a time", "14:00 PM": "not a time",
		"1M": "not a time", "+10m": "not a time", "Fri 14:00": "not a time", "May 14:001": "not a time", "05/01/2026": "not a time",
	} {
		if got, err := ParseTime(text, now); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, %v, want %q", text, got, err, want)
		}
	}
}

func TestParseTime_IgnoresNoPartThatMatters(t *testing.T) {
	for _, c := range []struct{ tz, text, want string }{
		{berlin, "2026-05-01 14:00 (UTC)", "not a time"},
		{berlin, "May 1, 2026, 2:00:00 PM (Pacific Daylight Time)", "not a time"},
		{berlin, "14:00 +0200 (last week)", "not a time"},
		{berlin, "14:00; 2 days ago", "not a time"},
		{"Asia/Tokyo", "yesterday 14:00 UTC", "2026-05-01T14:00:00Z"},
		{"Asia/Tokyo", "yesterday 14:00", "2026-05-02T05:00:00Z"},
		{"Asia/Shanghai", "2026-05-01 14:00 CDT", "the zone CDT"},
		{"Europe/London", "2026-05-01 14:00 GMT", "2026-05-01T14:00:00Z"},
		{"Europe/London", "2026-05-01 14:00 -00:30", "2026-05-01T14:30:00Z"},
	} {
		when, err := ParseTime(c.text, time.Date(2026, 5, 2, 18, 0, 0, 0, time.UTC).In(mustZone(t, c.tz)))
		got := when.UTC().Format(time.RFC3339)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("TZ=%s %q: %s, want %s", c.tz, c.text, got, c.want)
		}
	}
}

// On 25 October 2026, 02:30 is at 00:30 UTC in Berlin, and again at 01:30 UTC.
func TestParseTime_InTheRepeatedHour(t *testing.T) {
	zone := mustZone(t, berlin)
	at := func(hour, minute int) time.Time {
		return time.Date(2026, 10, 25, hour, minute, 0, 0, time.UTC).In(zone)
	}
	for _, c := range []struct {
		text      string
		now, want time.Time // zero: refused
	}{
		{"02:30", at(0, 40), at(0, 30)}, {"02:30", at(1, 10), at(0, 30)}, {"02:30", at(1, 40), at(1, 30)},
		{"2026-10-25 02:30", at(1, 10), at(0, 30)}, {"Oct 25 02:30:00", at(0, 40), at(0, 30)},
		{"2026-10-25 02:30", at(5, 0), time.Time{}}, {"today 02:30", at(5, 0), time.Time{}}, {"Oct 25 02:30:00", at(5, 0), time.Time{}},
		{"02:30 CEST", at(5, 0), at(0, 30)}, {"2026-10-25 02:30 CET", at(5, 0), at(1, 30)},
		{FormatMoment(at(0, 30)), at(5, 0), at(0, 30)}, {FormatMoment(at(1, 30)), at(5, 0), at(1, 30)},
	} {
		got, err := ParseTime(c.text, c.now)
		if !got.Equal(c.want) || err != nil && !strings.Contains(err.Error(), "2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00") {
			t.Errorf("%q at %v: %v, %v, want %v", c.text, c.now, got, err, c.want)
		}
	}
}

func TestParseTime_RefusesAMidnightThatWasSkipped(t *testing.T) {
	now := time.Date(2026, 3, 8, 12, 0, 0, 0, mustZone(t, "America/Havana"))
	if got, err := ParseTime("today", now); err == nil || !strings.Contains(err.Error(), "skipped") {
		t.Errorf("today began at %v, %v", got, err)
	}
}

func FuzzParseTime(f *testing.F) {
	for _, text := range []string{"10 minutes ago", "14:00", "yesterday 14:00", "2026-02-03T14:00:05Z", "Feb  3 14:00:05", "@1770123605", "2026-02-03 14:00 UTC",
		"Fri May  1 02:00:30 PM CET 2026", "20260501T120030Z", "14:00 GMT+2", "2026-02-03 14:00 (UTC)"} {
		f.Add(text)
	}
	now := time.Date(2026, 3, 1, 9, 30, 15, 0, time.FixedZone("CET", 3600))
	f.Fuzz(func(t *testing.T, text string) {
		when, err := ParseTime(text, now)
		if err != nil {
			return
		}
		exact := when.Format(time.RFC3339Nano)
		if again, err := ParseTime(exact, now); err != nil || !again.Equal(when) {
			t.Errorf("%q is %s, which is read as %v, %v", text, exact, again, err)
		}
	})
}
