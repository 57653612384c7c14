// SPDX-License-Identifier: Apache-2.0

//go:build linux

package members

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestDoctor_WorksWhileTheMemberIsDown(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	code, stdout, stderr := ctltest.Run(t, "doctor", "--json", "--socket", "/nonexistent")
	var output struct{ Findings doctor.Findings }
	if err := json.Unmarshal([]byte(stdout), &output); err != nil || code != cmdline.ExitFailed || !strings.HasPrefix(stderr, "cleatctl: ") {
		t.Fatalf("exit code %d, %v: %q, %q", code, err, stdout, stderr)
	}
	if findings := fmt.Sprint(output.Findings); !strings.Contains(findings, "the member does not respond: the socket /nonexistent does not exist") || !strings.Contains(findings, "cleatd, which checks the settings, was not found") {
		t.Error(findings)
	}
	if _, stdout, _ := ctltest.Run(t, "doctor", "--socket", "/nonexistent"); !strings.Contains(stdout, "\nfault    member         the member does not respond: ") {
		t.Error(stdout)
	}
}

func TestDoctor_LetsCleatdCheckTheSettings(t *testing.T) {
	programs := t.TempDir()
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	file := filepath.Join(t.TempDir(), "cleatd.toml")
	ctltest.WriteFile(t, file, "", 0o664)
	ctltest.WriteFile(t, filepath.Join(programs, "cleatd"), `#!/bin/sh
test "$1 $2 $3 $4" = "check --json --config `+file+`" || exit 1
echo '{"data-dir":"/nowhere"}'
`, 0o700)

	_, stdout, _ := ctltest.Run(t, "doctor", "--socket", "/nonexistent", "--config", file)
	for _, want := range []string{"the settings are valid (" + file + ")", "other users can change " + file, "/nowhere does not exist yet"} {
		if !strings.Contains(stdout, want) {
			t.Errorf("no %q in\n%s", want, stdout)
		}
	}
	ctltest.WriteFile(t, filepath.Join(programs, "cleatd"), "#!/bin/sh\necho 'cleatd: configuration: name: too long' >&2; exit 2\n", 0o700)
	if _, stdout, _ := ctltest.Run(t, "doctor", "--socket", "/nonexistent", "--config", file); !strings.Contains(stdout, "cleatd rejects its settings ("+file+"): configuration: name: too long: fix that") {
		t.Error(stdout)
	}
}

type corruptMember struct{ ctltest.Admin }

func (*corruptMember) Status(context.Context, *admin.StatusRequest) (*admin.StatusResponse, error) {
	why := &admin.Notice{Check: "repair", What: "it waits for a repair", Advice: "start the others", Fault: true}
	return &admin.StatusResponse{Waiting: why}, nil
}

func TestDoctor_RepeatsTheMessageOfACorruptMember(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	_, stdout, _ := ctltest.Run(t, "doctor", "--socket", ctltest.Serve(t, new(corruptMember)))
	if !strings.Contains(stdout, "\nfault    repair         it waits for a repair: start the others\n") {
		t.Error(stdout)
	}
}
