// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
)

// engine is podman under the name docker, with a network namespace and a storage of
// its own. Nothing in it can reach another network.
type engine struct {
	t   *testing.T
	dir string // where commands run
}

// engineConfig lets podman run where a container or a virtual machine limits root.
const engineConfig = `[containers]
default_ulimits = ["nofile=20000:20000", "nproc=1000:1000"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
`

const engineSpace = namePrefix + "-engine" // its network namespace

// engineDir returns the directory of the engine with its containers.
func engineDir() string { return filepath.Join(workDir(), "engine") }

// newEngine returns an engine that has loaded the image as cleat:VERSION.
func newEngine(t *testing.T) *engine {
	t.Helper()
	needMachines(t)
	if _, err := exec.LookPath("podman"); err != nil {
		t.Fatal("podman is missing: sh packaging/dev/setup.sh podman")
	}
	n := &network{t: t}
	n.addNamespace(engineSpace)
	n.ip("-n", engineSpace, "link", "set", "lo", "up")
	e := &engine{t, engineDir()}
	top, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	storage := filepath.Join(e.dir, "storage")
	for name, text := range map[string]string{
		"containers.conf": engineConfig,
		"bin/docker": fmt.Sprintf(`#!/bin/sh
if [ "$1" = compose ]; then
	shift
	exec podman-compose --podman-path "$0" "$@"
fi
CONTAINERS_CONF=%[1]s/containers.conf exec nsenter --net=/run/netns/%[2]s podman --root %[3]s/root --runroot %[3]s/run --storage-driver vfs "$@"
`, e.dir, engineSpace, storage),
		"bin/cleatctl": fmt.Sprintf(`#!/bin/sh
exec nsenter --net=/run/netns/%s %s/dist/stage/%s/usr/bin/cleatctl "$@"
`, engineSpace, top, runtime.GOARCH),
	} {
		path := filepath.Join(e.dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"dist", "packaging"} {
		if err := os.Symlink(filepath.Join(top, name), filepath.Join(e.dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s", e.exec(`docker ps --all; for c in $(docker ps --all --quiet); do docker logs --tail 50 $c; done`))
		}
		if err := removeContainers(); err != nil {
			t.Error(err)
		}
	})
	version, err := os.ReadFile(filepath.Join(top, "VERSION"))
	if err != nil {
		t.Fatal(err)
	}
	loaded := e.sh("docker load --quiet --input " + singleFile(t, filepath.Join(top, "dist/cleat_*_image.tar")))
	e.sh("docker tag " + strings.TrimPrefix(loaded, "Loaded image: ") + " cleat:" + string(version))
	return e
}

// exec runs a shell script, and returns its output.
func (e *engine) exec(script string) result {
	e.t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(e.t.Context()), timeout) // also used after a test has failed
	defer cancel()
	c := exec.CommandContext(ctx, "sh", "-euc", script)
	c.Dir = e.dir
	c.Env = append(os.Environ(), "PATH="+filepath.Join(e.dir, "bin")+":"+os.Getenv("PATH"))
	return resultOf(e.t, c)
}

// sh runs a shell script that must succeed.
func (e *engine) sh(script string) string {
	e.t.Helper()
	s := e.exec(script)
	if s.code != 0 {
		e.t.Fatalf("%s: %v", script, s)
	}
	return s.stdout
}

// commandsOf returns the shell commands in a section of docs/start/containers.md.
func commandsOf(t *testing.T, heading string) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/start/containers.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, found := strings.Cut(string(text), "\n## "+heading+"\n")
	if !found {
		t.Fatalf("the page has no section %q", heading)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	commands := ""
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		commands += block[1]
	}
	return commands
}

// The tests type the commands of docs/start/containers.md.

func TestContainer_KeepsDataAndServesTheHost(t *testing.T) {
	e := newEngine(t)
	start := commandsOf(t, "One member")
	e.sh(start)
	wantContains(t, e.sh(commandsOf(t, "Connect an application")), "8080")
	wantContains(t, e.sh("docker exec cleat cleatctl endpoint health"), "is healthy")
	if user := e.sh("docker top cleat huser"); strings.Contains(user, "root") {
		t.Errorf("it runs as\n%s", user)
	}
	e.sh("docker restart cleat")
	wantContains(t, e.sh("docker exec cleat cleatctl get /app/port"), "8080")
	e.sh("docker rm -f cleat; " + regexp.MustCompile("docker run .*").FindString(start))
	wantContains(t, e.sh("docker exec cleat cleatctl get /app/port"), "8080")
}

func TestContainers_FormAClusterOnce(t *testing.T) {
	e := newEngine(t)
	const up = "docker compose up -d\n"
	start, check, _ := strings.Cut(commandsOf(t, "Three members"), up)
	e.sh(start + up)
	eventually(t, "the members have formed their cluster", func() error {
		if got := e.exec(check); !strings.Contains(got.stdout, "8080") {
			return fmt.Errorf("%v", got)
		}
		return nil
	})
	awaitVoters := func(want int) (ids string) {
		eventually(t, "all members vote", func() error {
			list := e.exec("docker compose exec -T two cleatctl member list")
			if strings.Count(list.stdout, ", false") != want {
				return fmt.Errorf("%v", list)
			}
			ids = list.stdout
			return nil
		})
		return ids
	}
	before := awaitVoters(3)
	e.sh("docker rm -f engine_one_1; docker volume rm engine_one; docker compose up -d")
	eventually(t, "the founder has joined again, without its volume", func() error {
		if got := e.exec("docker compose exec -T one cleatctl get /app/port"); !strings.Contains(got.stdout, "8080") {
			return fmt.Errorf("%v", got)
		}
		return nil
	})
	if after := awaitVoters(3); after == before {
		t.Errorf("the lost member is still listed:\n%s", after)
	}
}
