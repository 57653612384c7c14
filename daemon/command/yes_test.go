// SPDX-License-Identifier: Apache-2.0

package command

import (
	"slices"
	"testing"
)

func TestCommands_AcceptYesForDiscard(t *testing.T) {
	for _, command := range (Build{}).App().Commands {
		for _, flag := range command.Flags {
			if flag.Names()[0] == discardFlag && !slices.Contains(flag.Names(), "yes") {
				t.Errorf("%s has no --yes", command.Name)
			}
		}
	}
	if overridden := overriddenFlags([]string{"cleatd", "join", "--yes", "a", "--yes", "b"}); len(overridden) > 0 {
		t.Errorf("%s is taken for a flag with a value", overridden)
	}
}
