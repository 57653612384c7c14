// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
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
			found := Advise(s, time.Now())
			if len(found) < 4 || (FilledByOthers(s) == "") != helps {
				t.Errorf("a store of %d bytes: %v, %q", size, found, FilledByOthers(s))
			}
			for _, f := range found {
				if strings.Contains(fmt.Sprint(f), "delete keys") != helps || strings.Contains(fmt.Sprint(f), "outside the data directory") == helps {
					t.Errorf("a store of %d bytes: %v", size, f)
				}
			}
		}
	}
}
