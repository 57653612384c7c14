// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
)

const alertRules = "../packaging/prometheus/cleat.rules.yml"

// faultAlert describes faults that cleatctl status reports.
type faultAlert struct {
	function string // of package doctor
	uses     int    // of doctor.Fault there
	text     string // a part of the finding
	alerts   string // at least one of these fires
}

// faultAlerts lists all faults of doctor.Advise. TestAlerts_FireForEveryFault causes each row
// in real members. A notice needs no row: ownFaults exports it, and CleatMemberFault fires.
var faultAlerts = []faultAlert{
	{"Advise", 1, "accepts no more writes", "CleatNoLeader"},
	{"Advise", 1, "this machine has no cluster", "CleatMemberFault"},
	{"Advise", 0, "is logged out", "CleatAgentFault"}, // the same use, as the next
	{"Advise", 0, "waiting for its repair", "CleatMemberCorrupt CleatRepairUnfinished"},
	{"outage", 1, "accepts no more writes", "CleatNoLeader"},
	{"outage", 1, "has no leader", "CleatNoLeader"},
	{"otherClusters", 5, "a second cluster", "CleatSecondCluster"},
	{"alarms", 1, "CORRUPT alarm", "CleatCorrupt"},
	{"alarms", 1, "NOSPACE alarm", "CleatNoSpace"},
	{"disks", 1, "all members refuse writes", "CleatNoSpace CleatMemberFault"},
	{"space", 1, "of its disk is free", "CleatNoSpace"},
	{"member", 1, "has no disk space for the data", "CleatNoSpace CleatMemberFault"},
	{"member", 1, "is unreachable", "CleatMemberDown CleatMemberNotScraped CleatMemberUnreachable CleatMemberCorrupt " +
		"CleatNoLeader CleatSecondCluster"},
	{"lag", 1, "does not gain on the leader", "CleatMemberFault CleatNoLeader"},
	{"follow", 1, "may lack the changes", "CleatFollowLag"},
	{"fence", 1, "has begun to take over", "CleatFenced"},
	{"fence", 1, "has handed over", "CleatFenced"},
	{"notices", 1, " reports: ", "CleatMemberFault CleatMemberCorrupt CleatRepairUnfinished CleatSecondCluster " +
		"CleatOutsideCertificates CleatNoLeader"},
	{"certificate", 1, ") is valid only from", "CleatCertificateNotYetValid"},
	{"certificate", 1, ") expired on", "CleatCertificateExpires"},
	{"certificate", 1, "was not renewed in time", "CleatCertificateExpires"},
	{"caCertificates", 1, "certificate is valid only from", "CleatCertificateNotYetValid"},
	{"caCertificates", 1, "certificate expired on", "CleatCertificateExpires"},
	{"adviseAgent", 1, "is not connected", "CleatAgentFault"},
	{"adviseAgent", 1, "the agent reaches has a quorum", "CleatAgentFault"},
	{"adviseAgent", 2, "certificate for user", "CleatAgentFault"}, // it has expired or is refused
}

func TestAlerts_ListEveryFaultOfTheStatus(t *testing.T) {
	rules, err := os.ReadFile(alertRules)
	must(t, err)
	listed := map[string]int{}
	for _, row := range faultAlerts {
		listed[row.function] += row.uses
		for alert := range strings.FieldsSeq(row.alerts) {
			if !strings.Contains(string(rules), "- alert: "+alert+"\n") {
				t.Errorf("%s has no alert %s", alertRules, alert)
			}
		}
	}
	if found := faultsOfAdvise(t); !maps.Equal(found, listed) {
		t.Errorf("give each fault an alert, a row in faultAlerts and a case in TestAlerts_FireForEveryFault:\n"+
			"package doctor has %v\nfaultAlerts has    %v", found, listed)
	}
}

// faultsOfAdvise counts the uses of Fault in each function that doctor.Advise may call.
func faultsOfAdvise(t *testing.T) map[string]int {
	t.Helper()
	functions, uses := doctorFunctions(t), map[string]int{}
	reached := []string{"Advise"}
	for i := 0; i < len(reached); i++ {
		for _, function := range functions[reached[i]] {
			for node := range ast.Preorder(function.Body) {
				switch name, _ := node.(*ast.Ident); {
				case name == nil:
				case name.Name == "Fault":
					uses[reached[i]]++
				case functions[name.Name] != nil && !slices.Contains(reached, name.Name):
					reached = append(reached, name.Name)
				}
			}
		}
	}
	return uses
}

// doctorFunctions omits the methods that examine a machine, which only cleatctl doctor runs.
func doctorFunctions(t *testing.T) map[string][]*ast.FuncDecl {
	t.Helper()
	paths, err := filepath.Glob("../ctl/doctor/*.go")
	must(t, err)
	functions := map[string][]*ast.FuncDecl{}
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		source, err := os.ReadFile(path)
		must(t, err)
		file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
		must(t, err)
		for _, declaration := range file.Decls {
			f, ok := declaration.(*ast.FuncDecl)
			if ok && (f.Recv == nil || types.ExprString(f.Recv.List[0].Type) != "*examination") {
				functions[f.Name.Name] = append(functions[f.Name.Name], f)
			}
		}
	}
	return functions
}

func TestAlerts_CountEveryNoticeThatIsAFault(t *testing.T) {
	s := &admin.StatusResponse{Notices: []*admin.Notice{{Check: "new", Fault: true}, {Check: "new", Fault: true}, {Check: "harmless"}}}
	if got, want := ownFaults(s), map[string]int{"disk": 0, "lag": 0, "new": 2}; !maps.Equal(got, want) {
		t.Errorf("the faults are %v, want %v", got, want)
	}
}
