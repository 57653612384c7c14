// SPDX-License-Identifier: Apache-2.0

//go:build integration

package command

import (
	"os/exec"
	"regexp"
	"testing"
)

// The list of flags is that of the real programs.
func TestEtcdFlags_AllHaveAReplacement(t *testing.T) {
	for _, program := range []string{"etcd", "etcd-debian"} {
		t.Run(program, func(t *testing.T) {
			help, err := exec.Command("../../.build/peers/"+program, "--help").CombinedOutput()
			if err != nil {
				t.Skipf("%v: run make setup peers", err)
			}
			flags := regexp.MustCompile(`(?m)^  (?:etcd )?--([a-z0-9-]+)`).FindAllStringSubmatch(string(help), -1)
			if len(flags) < 70 {
				t.Fatalf("only %d flags in\n%s", len(flags), help)
			}
			for _, flag := range flags {
				if flag[1] != "version" {
					expectReplacement(t, flag[1])
				}
			}
		})
	}
}
