// SPDX-License-Identifier: Apache-2.0

package process

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

func TestCancelOnFatal_AbandonsAStepThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, failed, release := &Process{Fatal: make(chan error, 1)}, errors.New("the store has failed"), make(chan struct{})
		defer close(release)
		err := p.CancelOnFatal(t.Context(), func(context.Context) error {
			p.Fail(failed)
			<-release
			return nil
		})
		if !errors.Is(err, failed) {
			t.Errorf("got %v", err)
		}
	})
}
