// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/top"
	"github.com/cleatd/cleat/internal/health"
	"github.com/cleatd/cleat/internal/reason"
)

// listQuotas returns the quotas at, above and below a prefix, the fullest first.
func listQuotas(s *connect.Session, prefix []byte) ([]top.Limit, error) {
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	response, err := browseClient(s).Quotas(ctx, &admin.QuotasRequest{Prefix: prefix})
	if status.Code(err) == codes.Unimplemented || reason.Is(err, reason.OutsideNamespace) { // an older member or agent
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("get the quotas: %w", err)
	}
	quotas := output.Map(response.Quotas, func(use *admin.LimitUse) health.Limit { return health.Limit{LimitUse: use} })
	slices.SortStableFunc(quotas, func(a, b health.Limit) int { return cmp.Compare(b.Fraction(), a.Fraction()) })
	return top.LimitsOf(quotas), nil
}

func printQuotas(p *output.Printer, quotas []top.Limit) {
	if len(quotas) == 0 {
		return
	}
	const columns = "%11s %8s %8s  %-7s  %s"
	p.Linef("")
	p.Linef(columns, "QUOTA", "USED", "USE%", "STATE", "PREFIX")
	for _, q := range quotas {
		used, limit, percent := q.Amounts()
		p.Linef(columns, limit, used, percent, q.State, q.Subject)
	}
}
