// SPDX-License-Identifier: Apache-2.0

package backups

import "testing"

func TestStatus_DescribesRecipientsWhateverTheirOrder(t *testing.T) {
	both := describeRecipients([]string{"a", "b"})
	if reversed, one, none := describeRecipients([]string{"b", "a"}), describeRecipients([]string{"a"}), describeRecipients(nil); reversed != both || one == both || none != "none" {
		t.Errorf("both: %s, reversed: %s, one: %s, none: %s", both, reversed, one, none)
	}
}
