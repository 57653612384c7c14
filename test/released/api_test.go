// SPDX-License-Identifier: Apache-2.0

package released

import (
	"bytes"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
)

const module = "github.com/cleatd/cleat"

// supported are the packages whose Go API the manual shows.
var supported = []string{module + "/admin", module + "/cleattest", module + "/client"}

// accepted has apidiff's messages for the deliberate breaks since the release. Each has an
// upgrade step in the changelog.
var accepted = []string{
	"(*admin_BackupProgress).GetEncrypts: removed",
	"(*admin_BackupProgress).GetProbed: removed",
	"(*admin_ListBackupsResponse).GetUnused: removed",
	"(*admin_LogOutAgentRequest).GetNewCluster: removed",
	"(*admin_VerifyBackupRequest).GetProbe: removed",
	"admin_BackupProgress.Encrypts: removed",
	"admin_BackupProgress.Probed: removed",
	"admin_ListBackupsResponse.Unused: removed",
	"admin_LogOutAgentRequest.NewCluster: removed",
	"admin_VerifyBackupRequest.Probe: removed",
}

// newRPC matches a method that was added to the interface of a generated gRPC client.
// Programs call these interfaces and do not implement them.
var newRPC = regexp.MustCompile(`^admin_\w+Client\.\w+: added$`)

func TestAPI_IsCompatibleWithTheRelease(t *testing.T) {
	const path = "testdata/api.txt"
	from, packages := compiled(t, supported)
	present := record(packages)
	if *add {
		if err := os.WriteFile(path, []byte(present), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	released, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, change := range incompatible(t, from, string(released), present) {
		if !slices.Contains(accepted, change) && !newRPC.MatchString(change) {
			t.Errorf("%q: to break it, add it to accepted and add an upgrade step to the changelog", change)
		}
	}
}

func TestAPI_FollowsAliasesIntoInternalPackages(t *testing.T) {
	const released = `type Key struct{ ID int }; func (*Key) Seal(any) {}; func New() *Key { return nil }`
	const moved = `import "` + module + `/p/internal/q"; type Key = q.Secret; func New() *Key { return nil }`
	for name, c := range map[string]struct{ public, internal, want string }{
		"a type moves and leaves an alias": {moved, `type Secret struct{ ID int }; func (*Secret) Seal(any) {}`, ""},
		"a method is promoted":             {moved, `type Secret struct{ ID int; s }; type s struct{}; func (*s) Seal(any) {}`, ""},
		"a moved type loses a method":      {moved, `type Secret struct{ ID int }`, "(*p_Key).Seal: removed"},
		"a field leaves the literal":       {moved, `type Secret struct{ s }; type s struct{ ID int }; func (*s) Seal(any) {}`, "p_Key.ID: removed"},
		"a function is removed":            {`type Key struct{ ID int }; func (*Key) Seal(any) {}`, "", "P_New: removed"},
		"a type leaves no alias":           {strings.ReplaceAll(released, "Key", "key"), "", "Type_p_Key: removed"},
	} {
		t.Run(name, func(t *testing.T) {
			internal := typeCheck(t, nil, module+"/p/internal/q", "package q;"+c.internal)
			recordOf := func(source string) string {
				return record([]*types.Package{typeCheck(t, onePackage{internal}, module+"/p", "package p;"+source)})
			}
			if got := strings.Join(incompatible(t, nil, recordOf(released), recordOf(c.public)), "\n"); got != c.want {
				t.Errorf("incompatible changes: %q, want %q", got, c.want)
			}
		})
	}
}

// onePackage imports the same package for every path.
type onePackage struct{ imported *types.Package }

func (p onePackage) Import(string) (*types.Package, error) { return p.imported, nil }

// incompatible returns the changes between two records that break a program.
func incompatible(t *testing.T, from types.Importer, released, present string) (changes []string) {
	t.Helper()
	for _, change := range apidiff.Changes(typeCheck(t, from, "api", released), typeCheck(t, from, "api", present)).Changes {
		if !change.Compatible {
			changes = append(changes, change.Message)
		}
	}
	return changes
}

func typeCheck(t *testing.T, from types.Importer, path, source string) *types.Package {
	t.Helper()
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, path, source, 0)
	if err != nil {
		t.Fatal(err)
	}
	config := types.Config{Importer: from, IgnoreFuncBodies: true}
	checked, err := config.Check(path, fset, []*ast.File{file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return checked
}

// compiled has the go command compile packages. It returns them, and an importer for them
// and their dependencies.
func compiled(t *testing.T, paths []string) (from types.Importer, packages []*types.Package) {
	t.Helper()
	files := map[string]string{}
	for _, line := range goList(t, append([]string{"-export", "-deps", "-f", "{{.ImportPath}}\t{{.Export}}\t{{.Dir}}"}, paths...)...) {
		fields := strings.Split(line, "\t")
		files[fields[0]] = fields[1]
		if strings.HasPrefix(fields[0], module) {
			_, _ = os.ReadDir(fields[2]) // the test cache does not see what a child process reads
		}
	}
	from = importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(files[path]) })
	for _, path := range paths {
		imported, err := from.Import(path)
		if err != nil {
			t.Fatal(err)
		}
		packages = append(packages, imported)
	}
	return from, packages
}

// goList returns the lines of go list. It passes -race on, so that it finds the
// packages that were compiled for this test in the build cache.
func goList(t *testing.T, args ...string) []string {
	t.Helper()
	if info, ok := debug.ReadBuildInfo(); ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"}) {
		args = append([]string{"-race"}, args...)
	}
	var stderr bytes.Buffer
	list := exec.Command("go", append([]string{"list"}, args...)...)
	list.Stderr = &stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list: %v: %s", err, &stderr)
	}
	return strings.Split(strings.TrimSuffix(string(out), "\n"), "\n")
}
