// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"slices"
	"strings"
)

// This file knows the server flags of etcd, and what replaces each in cleat.
//
// No flag or variable of etcd configures cleatd, except in a trial (daemon/command).
// The one table here is the source of the messages that say so, in daemon/command and
// daemon/settings, and of docs/reference/etcd-settings.md. Package daemon asks it whether a
// machine was meant to join.

// EtcdFlagAdvice returns what to do instead of a flag of etcd, which is given without dashes
// or as its variable. It returns "" for any other name.
func EtcdFlagAdvice(name string) string {
	flag := strings.TrimPrefix(EtcdFlagName(name), "experimental-")
	for _, section := range table {
		for _, r := range section.rows {
			if slices.Contains(strings.Fields(r.flags), flag) {
				return strings.ReplaceAll(r.advice, "`", "")
			}
		}
	}
	return ""
}

// EtcdFlagName returns the flag of a variable. CLEATD_ counts like ETCD_, because people
// rename the variables of an environment file.
func EtcdFlagName(name string) string {
	name = strings.TrimPrefix(strings.TrimPrefix(name, "ETCD_"), "CLEATD_")
	return strings.ToLower(strings.ReplaceAll(name, "_", "-"))
}

// EtcdVariables returns the sorted names of the ETCD_* variables that would configure
// etcd. Others, such as ETCD_VERSION or the ETCD_PORT of a Kubernetes Service, are left
// out, and so are empty ones, which etcd ignores.
func EtcdVariables(environ []string) (names []string) {
	for _, pair := range environ {
		if name, value, _ := strings.Cut(pair, "="); strings.HasPrefix(name, "ETCD_") && value != "" && EtcdFlagAdvice(name) != "" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// unquote removes the quotes that docker run --env-file keeps.
func unquote(value string) string { return strings.Trim(value, `"' `) }

// EtcdFlagJoins reports whether etcd would not start as a cluster of one with this value of a flag.
func EtcdFlagJoins(flag, value string) bool {
	value = unquote(value)
	switch flag {
	case "initial-cluster-state":
		return strings.EqualFold(value, "existing")
	case "initial-cluster":
		names := map[string]bool{} // a member with several URLs is repeated
		for _, member := range strings.FieldsFunc(value, func(r rune) bool { return r == ',' || r == ' ' || r == '\n' }) {
			name, _, _ := strings.Cut(member, "=")
			names[name] = true
		}
		return len(names) > 1
	case "discovery", "discovery-endpoints", "discovery-srv", "discovery-token":
		return value != ""
	case "proxy":
		return value == "on" || value == "readonly"
	}
	return false
}
