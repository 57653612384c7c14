// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// cleanUp removes everything that any run has left: machines with their
// processes, mounts, networks and files. The caller holds the lock.
func cleanUp() error {
	groups, err := cgroupRoots()
	if err != nil {
		return err
	}
	for _, h := range groups {
		err = errors.Join(err, killCgroup(filepath.Join(h, namePrefix)))
	}
	err = errors.Join(err, removeContainers(), unmountAll(), removeLimitedMembers())
	spaces, lerr := filepath.Glob("/run/netns/" + namePrefix + "-*")
	err = errors.Join(err, lerr)
	for _, space := range spaces {
		if output, derr := exec.Command("ip", "netns", "del", filepath.Base(space)).CombinedOutput(); derr != nil {
			err = errors.Join(err, fmt.Errorf("ip netns del %s: %w: %s", space, derr, output))
		}
	}
	left, lerr := filepath.Glob("/run/systemd/nspawn/*/" + namePrefix + "-*") // left by a killed systemd-nspawn
	err = errors.Join(err, lerr)
	for _, path := range append(left, workDir()) {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}

// removeLimitedMembers removes the members that run without a machine, with their memory
// cgroups and directories.
func removeLimitedMembers() error {
	parent, _, err := memoryCgroupParent()
	if err != nil {
		return err
	}
	groups, err := filepath.Glob(filepath.Join(parent, namePrefix+"-*"))
	for _, group := range groups {
		for _, pid := range processesIn(group) { // v1 has no cgroup.kill
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have exited
		}
		err = errors.Join(err, removeCgroup(group))
	}
	dirs, lerr := filepath.Glob(limitedDirs)
	for _, dir := range dirs {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return errors.Join(err, lerr)
}

// removeContainers removes the engine with its containers.
func removeContainers() error {
	if _, err := os.Stat("/run/netns/" + engineSpace); err == nil {
		docker := filepath.Join(engineDir(), "bin/docker")
		if _, err := os.Stat(docker); err != nil {
			return nil
		}
		if output, err := exec.Command(docker, "rm", "--all", "--force", "--volumes", "--time", "0").CombinedOutput(); err != nil {
			return fmt.Errorf("remove containers: %w: %s", err, output)
		}
		if err := awaitEngine(); err != nil {
			return err
		}
	}
	return os.RemoveAll(engineDir())
}

// awaitEngine waits until the engine's processes have ended. One of them cleans up
// after each container that ends, even if the container is removed already, and
// creates files in the storage again.
func awaitEngine() error {
	return retry(func() (bool, error) {
		pids, err := exec.Command("ip", "netns", "pids", engineSpace).Output()
		if err != nil || len(pids) == 0 {
			return true, err
		}
		return false, fmt.Errorf("processes of the container engine do not end: %s", strings.Fields(string(pids)))
	})
}

// cgroupRoots returns where control groups are created: the hierarchy of
// version 2 and, if the host has both versions, also systemd's own of version
// 1. Without the latter a machine would start in its host's group.
func cgroupRoots() ([]string, error) {
	text, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return nil, err
	}
	var unified, named []string
	for line := range strings.Lines(string(text)) {
		f := strings.Fields(line)
		switch {
		case f[2] == "cgroup2":
			unified = append(unified, f[1])
		case f[2] == "cgroup" && slices.Contains(strings.Split(f[3], ","), "name=systemd"):
			named = append(named, f[1])
		}
	}
	if len(unified) == 0 {
		return nil, errors.New("machines need control groups of version 2, and none are mounted: mkdir -p /sys/fs/cgroup/unified && mount -t cgroup2 none /sys/fs/cgroup/unified")
	}
	if err := syscall.Access(unified[0], 2); err != nil {
		return nil, fmt.Errorf("machines need control groups of their own below %s (%w): mount -o remount,rw %[1]s", unified[0], err)
	}
	return append(unified[:1], named...), nil
}

// killCgroup kills all processes in a control group and below, and removes the
// groups.
func killCgroup(group string) error {
	if _, err := os.Stat(group); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	// Only groups of version 2 have this file. Every machine is in one.
	if err := os.WriteFile(filepath.Join(group, "cgroup.kill"), []byte("1"), 0); err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("kill what is in %s: %w", group, err)
	}
	var below []string
	if err := filepath.WalkDir(group, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			below = append(below, path)
		}
		return err
	}); err != nil {
		return err
	}
	slices.Reverse(below)
	for _, path := range below {
		if err := removeCgroup(path); err != nil {
			return err
		}
	}
	return nil
}

// removeCgroup removes a control group when its processes have ended.
func removeCgroup(group string) error {
	return retry(func() (bool, error) {
		err := os.Remove(group)
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		return !errors.Is(err, syscall.EBUSY), err
	})
}

// retry calls f until it is done, and returns its last error.
func retry(f func() (done bool, err error)) error {
	deadline := time.After(timeout)
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		done, err := f()
		if done {
			return err
		}
		select {
		case <-deadline:
			return err
		case <-tick.C:
		}
	}
}

// unmountAll unmounts everything that a run has mounted, which has namePrefix
// as its source.
func unmountAll() error {
	text, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return err
	}
	var places []string
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); f[0] == namePrefix {
			places = append(places, f[1])
		}
	}
	slices.Reverse(places)
	for _, place := range places {
		err = errors.Join(err, unmount(place))
	}
	return err
}

func unmount(place string) error {
	if err := syscall.Unmount(place, syscall.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount %s: %w", place, err)
	}
	return nil
}
