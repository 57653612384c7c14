// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// wantRenewed fails the test unless the status has these counts, as renewed+reissued/old,
// and Finish refuses without force.
func (f *fleet) wantRenewed(want string) {
	f.t.Helper()
	pass(time.Second)
	var got []string
	for _, h := range f.caStatus().Rotation.Dependents {
		got = append(got, fmt.Sprintf("%s %d+%d/%d", h.Name, h.Renewed, h.Reissued, h.Count))
	}
	if strings.Join(got, ", ") != want {
		f.t.Errorf("renewed are %q, want %s", got, want)
	}
	if err := f.members[0].Finish(f.t.Context(), f.IDs(), false); !errors.Is(err, ErrRotation) || !strings.Contains(err.Error(), "--finish --force") {
		f.t.Fatalf("finish with %s: %v", want, err)
	}
}

func TestRotation_ShowsRenewalsAndCutsOffNobodyWithoutForce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 3)
		f.run()
		ctx, first := t.Context(), f.members[0]
		renew := func(leaf *x509.Certificate) *x509.Certificate {
			chain, err := f.members[1].RenewClient(ctx, leaf, request(t, newKey(t), named("web")).Raw)
			if err != nil {
				t.Fatal(err)
			}
			return chain[0]
		}
		issueFor(t, first, "alice", 2*time.Hour)
		web1, web2 := renew(issueFor(t, first, "web", 2*time.Hour).Leaf), issueFor(t, first, "web", 2*time.Hour).Leaf
		if err := first.Rotate(ctx, RotateRoot, ""); err != nil {
			t.Fatal(err)
		}
		f.wantRenewed("alice 0+0/1, web 1+0/3")
		issueFor(t, first, "alice", 2*time.Hour)
		issueFor(t, first, "newcomer", 2*time.Hour)
		f.wantRenewed("web 1+0/3, alice 0+1/1")
		renew(renew(renew(web1))) // no number of them stands for the other machine
		f.wantRenewed("web 2+0/3, alice 0+1/1")
		issueFor(t, first, "web", 2*time.Hour) // nor does a new machine
		f.wantRenewed("alice 0+1/1, web 2+1/3")
		renew(web2)
		f.wantRenewed("alice 0+1/1, web 3+1/3") // a clone may still use web2
		pass(2 * dependentsInterval)
		r := f.caStatus().Rotation
		if r == nil {
			t.Fatal("the leader has dropped the old generation, whose certificates may be in use")
		}
		if why := r.Blockers(); len(why) != 1 || !strings.HasPrefix(why[0], "every name has new certificates") {
			t.Errorf("the advice is %q", why)
		}
		if err := first.Finish(ctx, f.IDs(), true); err != nil || f.caStatus().Rotation != nil {
			t.Errorf("finish after all renewals: %v", err)
		}
	})
}

func TestRotation_CountsNoEarlierCertificateAsARenewalAfterAnAbort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, 1)
		f.run()
		ctx, a := t.Context(), f.members[0]
		issueFor(t, a, "alice", 2*time.Hour)
		if err := a.Rotate(ctx, RotateRoot, ""); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		issueFor(t, a, "alice", 2*time.Hour)
		if err := a.Abort(ctx); err != nil {
			t.Fatal(err)
		}
		f.wantRenewed("alice 0+0/1")
		issueFor(t, a, "alice", 2*time.Hour)
		f.wantRenewed("alice 0+1/1")
	})
}
