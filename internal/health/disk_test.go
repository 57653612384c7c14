// SPDX-License-Identifier: Apache-2.0

package health

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
)

func TestSpace_AdvisesDeletingOnlyIfThatFreesEnough(t *testing.T) {
	for size, helps := range map[int64]bool{1e6: false, 640e6: false, 660e6: true} {
		for _, stalled := range []bool{false, true} {
			s := healthyCluster(time.Now())
			for _, m := range s.Members {
				m.Status.Database.Size, m.Status.Space = size, &admin.Space{Free: 400e6, Reserve: 1e9, Stalled: stalled}
			}
			found := judged(s, time.Now())
			if len(found) < 4 || (Judge(s, time.Now())[1].Code == diskFull.Code) != helps {
				t.Errorf("a store of %d bytes: %v", size, Judge(s, time.Now()))
			}
			for _, f := range found {
				if strings.Contains(f, "delete keys") != helps || strings.Contains(f, "outside the data directory") == helps {
					t.Errorf("a store of %d bytes: %v", size, f)
				}
			}
		}
	}
}
