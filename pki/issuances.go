// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/audit"
)

// scheduledDetail marks the audit events of IssueScheduled.
const scheduledDetail = "scheduled"

// Issuance is the audit log's record of a certificate that was issued.
type Issuance struct {
	Name, Serial   string
	Time, NotAfter time.Time
	Profile        Profile
	Replaces       string // the serial number of the certificate whose holder renewed it, if any
	Login          bool   // it was issued for a login token
	Scheduled      bool   // it is from IssueScheduled
	Revoked        bool
}

// ByAdministrator reports whether the certificate is neither a renewal nor for a token.
func (i Issuance) ByAdministrator() bool { return i.Replaces == "" && !i.Login }

// Issuances returns the certificates that this member's copy of the audit log still has, in
// no order. It needs no quorum.
// EventsChanged says when the result may have changed.
func (a *Authority) Issuances() ([]Issuance, error) {
	if a.config.Replica == nil {
		return nil, nil
	}
	items, err := a.config.Replica.List(auditBucket, nil)
	if err != nil {
		return nil, fmt.Errorf("read the audit log: %w", err)
	}
	var all []Issuance
	revoked := map[string]bool{}
	for _, item := range items {
		var e audit.Event
		if json.Unmarshal(item.Value, &e) != nil {
			continue
		}
		if e.Kind == audit.Revoke {
			revoked[e.Serial] = true
		}
		if e.Kind != audit.Issue && e.Kind != audit.Renew {
			continue
		}
		i := Issuance{Name: e.Name, Serial: e.Serial, Profile: Profile(e.Profile), Time: e.Time, NotAfter: e.NotAfter, Login: e.Token != "", Scheduled: e.Detail == scheduledDetail}
		if old, found := strings.CutPrefix(e.Detail, replacesDetail); found {
			i.Replaces = old
		}
		all = append(all, i)
	}
	for i := range all {
		all[i].Revoked = revoked[all[i].Serial]
	}
	return all, nil
}
