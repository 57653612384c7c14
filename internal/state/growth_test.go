// SPDX-License-Identifier: Apache-2.0

package state

import (
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/auth"
)

// growingCommands make the i-th of many commands, each of which adds to what the
// next could be slowed by. Lease 1 exists, and alice may write from "a" to "b".
var growingCommands = map[string]func(alice Identity, i int) [][]byte{
	"put of one key": func(alice Identity, _ int) [][]byte {
		return [][]byte{PutCommand(alice, &pb.PutRequest{Key: []byte("a")})}
	},
	"put on one lease": func(alice Identity, i int) [][]byte {
		return [][]byte{PutCommand(alice, &pb.PutRequest{Key: numbered(i), Lease: 1})}
	},
	"queue on one lease": func(alice Identity, i int) [][]byte {
		return [][]byte{
			PutCommand(alice, &pb.PutRequest{Key: numbered(i), Lease: 1}),
			DeleteRangeCommand(alice, &pb.DeleteRangeRequest{Key: numbered(i - 1)}),
		}
	},
	"grant": func(alice Identity, i int) [][]byte {
		return [][]byte{LeaseGrantCommand(alice, &pb.LeaseGrantRequest{ID: int64(2 + i), TTL: 10})}
	},
	"grant, put and revoke one ID": func(alice Identity, i int) [][]byte {
		return [][]byte{
			LeaseGrantCommand(alice, &pb.LeaseGrantRequest{ID: 2, TTL: 10}),
			PutCommand(alice, &pb.PutRequest{Key: numbered(i), Lease: 2}),
			LeaseRevokeCommand(alice, &pb.LeaseRevokeRequest{ID: 2}),
		}
	},
	"put and time": func(_ Identity, i int) [][]byte {
		return [][]byte{put("a", ""), TimeCommand(term, time.Unix(int64(i), 0))}
	},
	"login": func(alice Identity, i int) [][]byte {
		return [][]byte{AuthenticateCommand(alice.Name, alice.Revision, auth.Digest{byte(i), byte(i >> 8), byte(i >> 16)})}
	},
	"ledger item": func(_ Identity, i int) [][]byte {
		now := time.Unix(int64(1+i), 0)
		return [][]byte{LedgerCommand(now, []Op{{Bucket: "b", Key: numbered(i), Value: []byte{1}, Expires: now.Add(time.Hour)}})}
	},
	"user": func(_ Identity, i int) [][]byte {
		return [][]byte{AuthCommand(administrator, &pb.AuthUserAddRequest{Name: fmt.Sprint(i), Options: &authpb.UserAddOptions{NoPassword: true}})}
	},
	"role": func(_ Identity, i int) [][]byte {
		return [][]byte{AuthCommand(administrator, &pb.AuthRoleAddRequest{Name: fmt.Sprint(i)})}
	},
	"permission": func(_ Identity, i int) [][]byte {
		return [][]byte{AuthCommand(administrator, granted(string(numbered(i)), ""))}
	},
}

func numbered(i int) []byte { return fmt.Appendf(nil, "a%07d", i) }

// BenchmarkApply_Growth shows commands whose cost grows with the state: their time
// per step differs between the sizes.
func BenchmarkApply_Growth(b *testing.B) {
	for name, commands := range growingCommands {
		for _, steps := range []int{1000, 10_000} {
			b.Run(fmt.Sprintf("%s/%d", name, steps), func(b *testing.B) {
				for b.Loop() {
					m := newAuthMachine(b)
					alice := Identity{Name: "alice", Revision: m.Rules().Revision}
					mustApply(b, m, m.AppliedIndex()+1, MemberSetCommand(administrator, Member{ID: 1, Name: "one", Format: Format}),
						FormatCommand(Format), LeaseGrantCommand(alice, &pb.LeaseGrantRequest{ID: 1, TTL: 10}))
					for i := range steps {
						for _, result := range mustApply(b, m, m.AppliedIndex()+1, commands(alice, i)...) {
							if _, err := ParseResult(result); err != nil {
								b.Fatal(err)
							}
						}
					}
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*steps), "ns/step")
			})
		}
	}
}
