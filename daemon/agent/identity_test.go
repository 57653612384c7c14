// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"io/fs"
	"os"
	"testing"
	"testing/synctest"
)

func TestIdentity_IsRemovedAfterItsLastRenewal(t *testing.T) {
	c := newFakeCluster(t)
	bundle := c.connect(hangingEndpoint(t)).bundle
	synctest.Test(t, func(t *testing.T) {
		i, responded := &identity{bundle: bundle, stop: func() {}}, make(chan struct{})
		i.writers.Go(func() {
			<-responded
			if err := os.WriteFile(bundle.Files().Key, nil, 0o600); err != nil {
				t.Errorf("the removal has not waited: %v", err)
			}
		})
		removed := make(chan error)
		go func() { removed <- i.removeFiles() }()
		synctest.Wait()
		close(responded)
		if err := <-removed; err != nil {
			t.Error(err)
		}
		i.writers.Wait()
	})
	if _, err := os.Stat(bundle.Dir()); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the identity is still there: %v", err)
	}
}
