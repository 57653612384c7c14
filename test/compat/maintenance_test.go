// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path"
	"regexp"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/protobuf/proto"
)

func TestDowngrade(t *testing.T) { compareWithEtcd(t, cleatVariants, downgrades) }

func downgrades(s *server) {
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	ask := func(action pb.DowngradeRequest_DowngradeAction, version string) {
		s.Helper()
		r := &pb.DowngradeRequest{Action: action, Version: version}
		response, err := pb.NewMaintenanceClient(s.conn).Downgrade(ctx, r)
		s.record(describe(r), outcome(r, response, err))
	}
	for _, action := range []pb.DowngradeRequest_DowngradeAction{pb.DowngradeRequest_VALIDATE, pb.DowngradeRequest_ENABLE} {
		for _, version := range []string{"", "x", "3", "3.", "3.7", "3.7.0", "3.7.3", "3.5", "3.8.0", "4.0", "2.3.8", "v3.6", "3.6.0.0", "3.7-rc", "3.7.1-rc.1", "3.7.1+build", "-1.2", " 3.7"} {
			ask(action, version)
		}
		s.expectDifference("downgrade", func() { ask(pb.DowngradeRequest_VALIDATE, "3.6") })
		s.expectDifference("downgrade", func() { ask(pb.DowngradeRequest_VALIDATE, "3.6.9") })
	}
	ask(pb.DowngradeRequest_CANCEL, "")
	ask(9, "3.6")
	s.post("/v3/maintenance/downgrade", `{"action":"VALIDATE","version":"3.7"}`, `{}`, `{"action":"CANCEL"}`)
}

// Load balancers use this service.
func TestHealthService(t *testing.T) { compareWithEtcd(t, cleatVariants, healthService) }

func healthService(s *server) {
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	health := healthpb.NewHealthClient(s.conn)
	for _, service := range []string{"", "etcdserverpb.KV", "none"} {
		response, err := health.Check(ctx, &healthpb.HealthCheckRequest{Service: service})
		s.record("check "+service, outcome(nil, response, err))
		watching, err := health.Watch(ctx, &healthpb.HealthCheckRequest{Service: service})
		if err != nil {
			s.Fatal(err)
		}
		response, err = watching.Recv()
		s.record("watch "+service, outcome(nil, response, err))
	}
	all, err := health.List(ctx, &healthpb.HealthListRequest{})
	s.record("list", outcome(nil, all, err))
}

// cleatd serves reflection at its socket only.
func TestReflection_IsNotServedOverTheNetwork(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		stream, err := reflectionpb.NewServerReflectionClient(s.conn).ServerReflectionInfo(s.Context())
		if err != nil {
			s.Fatal(err)
		}
		_, err = stream.Recv()
		s.record("reflection", errorText(err))
	})
}

// Metadata that clients send with a request.
func TestMetadata(t *testing.T) { compareWithEtcd(t, cleatVariants, requestMetadata) }

func requestMetadata(s *server) {
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	for _, pair := range [][]string{
		{rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader}, {rpctypes.MetadataRequireLeaderKey, "no"}, {rpctypes.MetadataRequireLeaderKey, ""},
		{rpctypes.MetadataClientAPIVersionKey, "3.7"}, {rpctypes.MetadataClientAPIVersionKey, ""}, {"unknown", "x"},
	} {
		with := metadata.AppendToOutgoingContext(ctx, pair...)
		for _, r := range []proto.Message{put("a", "1"), get("a", ""), &pb.LeaseLeasesRequest{}} {
			response, err := call(with, s.conn, r)
			s.record(fmt.Sprint(pair, describe(r)), outcome(r, response, err))
		}
		watching, err := pb.NewWatchClient(s.conn).Watch(with)
		if err == nil {
			err = watching.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("a")}}})
		}
		if err != nil {
			s.Fatal(err)
		}
		response, err := watching.Recv()
		s.record(fmt.Sprint(pair, "watch"), outcome(nil, response, err))
	}
}

// maskStorageVersion masks the current version, which etcd knows only some time after
// its start.
func maskStorageVersion(version string) string {
	if version == "" || version == "3.7.0" {
		return "current"
	}
	return version
}

func TestStatus(t *testing.T) { compareWithEtcd(t, cleatVariants, memberStatus) }

func memberStatus(s *server) {
	s.send(put("a", "1"))
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	r := s.awaitApplied(ctx)
	s.record("status", fmt.Sprint(withoutPatch(r.Version), maskStorageVersion(r.StorageVersion), r.Errors, r.IsLearner, r.DowngradeInfo, r.Header.Revision,
		r.Leader == r.Header.MemberId, r.RaftTerm == r.Header.RaftTerm, r.RaftIndex > 0, r.DbSize > 0, r.DbSizeInUse > 0 && r.DbSizeInUse <= r.DbSize))
}

// withoutPatch returns 3.7 for 3.7.5. cleat reports the version of etcd's API library.
func withoutPatch(version string) string { return strings.TrimSuffix(version, path.Ext(version)) }

// awaitApplied returns the status of a member that has applied its whole log. A new
// etcd still proposes its version and its attributes.
func (s *server) awaitApplied(ctx context.Context) *pb.StatusResponse {
	s.Helper()
	for {
		r, err := pb.NewMaintenanceClient(s.conn).Status(ctx, &pb.StatusRequest{})
		if err != nil {
			s.Fatalf("%s: status: %v", s.name, err)
		}
		if r.RaftIndex == r.RaftAppliedIndex {
			return r
		}
	}
}

func TestMaintenance(t *testing.T) { compareWithEtcd(t, cleatVariants, maintenance) }

func maintenance(s *server) {
	s.send(put("a", "1"), put("a", "2"), &pb.DefragmentRequest{}, get("a", ""))
	r, err := pb.NewMaintenanceClient(s.conn).Hash(s.Context(), &pb.HashRequest{})
	s.record("hash", fmt.Sprint(r.GetHash() != 0, r.GetHeader().GetRevision(), err))
	self := r.GetHeader().GetMemberId()
	s.send(&pb.MoveLeaderRequest{}, &pb.MoveLeaderRequest{TargetID: 9})
	s.recordErrors(&pb.HashKVRequest{Revision: 999_999}, &pb.HashKVRequest{Revision: -1})
	_, err = call(s.Context(), s.conn, &pb.MoveLeaderRequest{TargetID: self})
	s.record("transfer the leadership to the leader", errorText(err))
	s.post("/v3/maintenance/defragment", `{}`, `{`)
	s.post("/v3/maintenance/transfer-leadership", `{}`, `{"targetID":"9"}`, `{"targetID":"x"}`)
	s.post("/v3/maintenance/hashkv", `{"revision":"999999"}`, `{"revision":"-x"}`)
	s.post("/v3/cluster/member/add", `{}`, `{"peerURLs":["x"]}`, `{"peerURLs":["x"],"isLearner":true}`)
	s.post("/v3/cluster/member/remove", `{"ID":"9"}`)
	if s.cluster != nil {
		s.cluster.awaitReconfiguration(s.TB)
	}
	s.post("/v3/cluster/member/promote", `{"ID":"9"}`)
	s.post("/v3/cluster/member/update", `{"ID":"9","peerURLs":["https://127.0.0.1:1"]}`)
	for _, path := range []string{"/v3/maintenance/status", "/v3/maintenance/hash", "/v3/maintenance/hashkv", "/v3/cluster/member/list"} {
		s.recordFields(path)
	}
}

// recordFields records the names of the fields of a JSON response.
func (s *server) recordFields(path string) {
	s.Helper()
	response := s.httpRequest("POST", path, "{}")
	defer response.Body.Close()
	fields := make(map[string]any)
	if err := json.NewDecoder(response.Body).Decode(&fields); err != nil {
		s.Fatalf("%s: %s: %v", s.name, path, err)
	}
	delete(fields, "dbSizeQuota")    // cleat has no default quota
	delete(fields, "storageVersion") // etcd knows it later
	s.record("POST "+path, responseHead(response)+strings.Join(sortedKeys(fields), " "))
}

// Each chunk of a snapshot has the number of bytes that follow. The last one is the
// hash.
func TestSnapshotStream(t *testing.T) { compareWithEtcd(t, cleatVariants, snapshotChunks) }

func snapshotChunks(s *server) {
	for i := range 40 {
		s.send(put100(i % 30))
	}
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	stream, err := pb.NewMaintenanceClient(s.conn).Snapshot(ctx, &pb.SnapshotRequest{})
	if err != nil {
		s.Fatal(err)
	}
	var blobs [][]byte
	var remaining []uint64
	versions := make(map[string]bool)
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			s.Fatal(err)
		}
		blobs, remaining = append(blobs, m.Blob), append(remaining, m.RemainingBytes)
		versions[maskStorageVersion(m.Version)] = true
	}
	last := len(blobs) - 1
	sum, left, large := sha256.New(), remaining[0]+uint64(len(blobs[0])), 0
	for i, blob := range blobs[:last] {
		sum.Write(blob)
		left -= uint64(len(blob))
		if remaining[i] != left {
			s.Errorf("%s: chunk %d: %d bytes remain, want %d", s.name, i, remaining[i], left)
		}
		large = max(large, len(blob))
	}
	s.record("chunks", fmt.Sprint(large, left, remaining[last], sortedKeys(versions)))
	s.record("hash in the last chunk", fmt.Sprint(string(sum.Sum(nil)) == string(blobs[last])))
}

// A token may come in either header, with or without the scheme Bearer.
func TestAuthToken_InEitherHeader(t *testing.T) {
	compareWithFlags(t, cleatVariants, fastHashing, func(s *server) {
		s.createUsers()
		s.login("alice")
		token := s.token
		s.token = ""
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		for _, pair := range [][]string{
			{"token", token}, {"authorization", token}, {"authorization", "Bearer " + token}, {"token", "Bearer " + token}, {"authorization", "bearer " + token},
			{"authorization", "Basic " + token}, {"token", token, "authorization", "none"}, {"token", "none", "authorization", token}, {"token", "none", "token", token},
		} {
			for _, r := range []proto.Message{put("a", "1"), get("a", ""), put("b", "1")} {
				response, err := call(metadata.AppendToOutgoingContext(ctx, pair...), s.conn, r)
				s.record(fmt.Sprint(strings.ReplaceAll(fmt.Sprint(pair), token, "TOKEN"), describe(r)), outcome(r, response, err))
			}
		}
	})
}

// sendAlarm records the response to an alarm request, without the server's own member
// ID.
func (s *server) sendAlarm(action pb.AlarmRequest_AlarmAction, kind pb.AlarmType, member uint64) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	r := &pb.AlarmRequest{Action: action, Alarm: kind, MemberID: member}
	response, err := pb.NewMaintenanceClient(s.conn).Alarm(ctx, r)
	if err == nil {
		response.Header.Revision = min(response.Header.Revision, 1)
		for _, a := range response.Alarms {
			if a.MemberID > 100 {
				a.MemberID = 100 // the server's own ID
			}
		}
	}
	s.record(describe(r), outcome(r, response, err))
}

var memberIDs = regexp.MustCompile(`memberID:\s*[1-9]\d{3,}`)

// recordAlarms records all places where a server shows its alarms.
func (s *server) recordAlarms() {
	s.Helper()
	s.sendAlarm(pb.AlarmRequest_GET, pb.AlarmType_NONE, 0)
	for _, path := range []string{"/health", "/health?exclude=NOSPACE", "/health?exclude=CORRUPT", "/health?serializable=true", "/livez", "/readyz?verbose", "/readyz/data_corruption"} {
		s.fetch("GET", path, "")
	}
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	status, err := pb.NewMaintenanceClient(s.conn).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		s.Fatal(err)
	}
	var errs []string
	for _, e := range status.Errors {
		errs = append(errs, memberIDs.ReplaceAllString(regexp.MustCompile(`\s+`).ReplaceAllString(e, " "), "memberID:1"))
	}
	s.record("errors in the status", fmt.Sprint(errs))
}

// sendEachKind sends one request of each kind that an alarm may refuse.
func (s *server) sendEachKind() {
	s.Helper()
	s.send(put("a", "1"), put("", "1"), &pb.PutRequest{Key: []byte("a"), Value: []byte("x"), IgnoreValue: true},
		txnThen(opPut("a", "1")), &pb.TxnRequest{Failure: []*pb.RequestOp{opPut("a", "1")}}, txnThen(op(txnThen(opPut("a", "1")))),
		txnThen(opGet("a", "")), txnThen(opDelete("b", "")), txnThen(op(txnThen(opDelete("b", "")))), txnThen(),
		del("b", ""), get("a", ""), allKeys(), &pb.LeaseGrantRequest{ID: 77, TTL: 60}, &pb.LeaseRevokeRequest{ID: 8},
		&pb.LeaseTimeToLiveRequest{ID: 7}, &pb.CompactionRequest{Revision: 2})
	s.post("/v3/kv/put", `{"key":"@a"}`)
}

func TestAlarms(t *testing.T) { compareWithEtcd(t, cleatVariants, alarms) }

func alarms(s *server) {
	for _, kind := range []pb.AlarmType{pb.AlarmType_NOSPACE, pb.AlarmType_CORRUPT} {
		s.send(put("a", "1"), put("b", "1"), put("c", "1"), &pb.LeaseGrantRequest{ID: 7, TTL: 600}, &pb.LeaseGrantRequest{ID: 8, TTL: 600})
		s.recordAlarms()
		s.sendAlarm(pb.AlarmRequest_ACTIVATE, pb.AlarmType_NONE, 5)
		s.sendAlarm(pb.AlarmRequest_DEACTIVATE, kind, 5)
		s.sendAlarm(pb.AlarmRequest_ACTIVATE, kind, 5)
		s.sendAlarm(pb.AlarmRequest_ACTIVATE, kind, 5)
		s.recordAlarms()
		s.sendEachKind()
		s.sendAlarm(pb.AlarmRequest_GET, kind, 0)
		s.sendAlarm(pb.AlarmRequest_GET, kind, 6)
		s.sendAlarm(pb.AlarmRequest_GET, 3-kind, 5)
		s.sendAlarm(pb.AlarmRequest_DEACTIVATE, kind, 6)
		s.sendAlarm(pb.AlarmRequest_DEACTIVATE, kind, 0)
		s.sendAlarm(pb.AlarmRequest_DEACTIVATE, pb.AlarmType_NONE, 5)
		s.send(put("a", "2"))
		s.sendAlarm(pb.AlarmRequest_DEACTIVATE, kind, 5)
		s.sendEachKind()
		s.send(&pb.LeaseRevokeRequest{ID: 7}, &pb.LeaseRevokeRequest{ID: 77})
	}
	s.sendAlarm(pb.AlarmRequest_ACTIVATE, pb.AlarmType_CORRUPT, 0)
	s.sendAlarm(pb.AlarmRequest_ACTIVATE, pb.AlarmType_NOSPACE, 0)
	s.sendEachKind() // CORRUPT takes precedence
	s.sendAlarm(pb.AlarmRequest_DEACTIVATE, pb.AlarmType_CORRUPT, 0)
	s.sendEachKind()
	s.sendAlarm(pb.AlarmRequest_DEACTIVATE, pb.AlarmType_NOSPACE, 0)
	s.sendAlarm(pb.AlarmRequest_ACTIVATE, 7, 0) // an unknown alarm
	s.recordAlarms()
	s.sendAlarm(pb.AlarmRequest_DEACTIVATE, 7, 0)
	s.post("/v3/maintenance/alarm", `{"action":"GET"}`, `{"action":"DEACTIVATE","alarm":"NOSPACE"}`, `{}`, `{"action":"SLEEP"}`)
}

// How many puts fit depends on the storage engine, so revisions are not compared. The values
// are incompressible and fit into the memtables: a flush must not bring cleat below its quota.
func TestQuota(t *testing.T) {
	const quota = 8 << 20
	value, random := make([]byte, 256<<10), rand.NewChaCha8([32]byte{})
	compareWithFlags(t, cleatVariants, []string{fmt.Sprint("--quota-backend-bytes=", quota)}, func(s *server) {
		full, n := false, 0
		for ; !full && n < 64; n++ {
			_, _ = random.Read(value) // it never fails
			response, err := call(s.Context(), s.conn, &pb.PutRequest{Key: fmt.Appendf(nil, "k%02d", n), Value: value})
			full = err != nil && errorText(err) == "ResourceExhausted: etcdserver: mvcc: database space exceeded"
			if err != nil && !full {
				s.Fatalf("%s: put %d: %v, %v", s.name, n, response, err)
			}
		}
		s.record("quota exceeded", fmt.Sprint(full))
		s.recordAlarms()
		for _, r := range []proto.Message{put("a", "1"), txnThen(opPut("a", "1")), &pb.LeaseGrantRequest{ID: 7, TTL: 60}, get("none", ""), txnThen(opDelete("none", "")), del("none", "")} {
			_, err := call(s.Context(), s.conn, r)
			s.record(describe(r), fmt.Sprint(err))
		}
		status, err := pb.NewMaintenanceClient(s.conn).Status(s.Context(), &pb.StatusRequest{})
		if err != nil {
			s.Fatal(err)
		}
		s.record("quota in the status", fmt.Sprint(status.DbSizeQuota, status.DbSize > quota-2<<20, status.DbSizeInUse <= status.DbSize))
	})
}

func TestProbes(t *testing.T) { compareWithEtcd(t, cleatVariants, probes) }

func probes(s *server) {
	for _, path := range []string{
		"/health", "/health?serializable=true", "/health?serializable=false", "/health?exclude=NOSPACE", "/health?exclude=NOSPACE&exclude=CORRUPT", "/health?exclude=",
		"/livez", "/livez?verbose", "/livez?verbose=", "/livez?verbose=true", "/livez?exclude=serializable_read&verbose", "/livez?exclude=none&verbose", "/livez?verbose&exclude=",
		"/livez/serializable_read", "/livez/serializable_read?verbose", "/livez/linearizable_read", "/livez/", "/livez/none",
		"/readyz", "/readyz?verbose", "/readyz?verbose&exclude=data_corruption&exclude=non_learner", "/readyz?exclude=none", "/readyz?verbose&allowlist=data_corruption",
		"/readyz/data_corruption", "/readyz/serializable_read", "/readyz/linearizable_read", "/readyz/non_learner", "/readyz/none", "/readyz/",
		"/health/", "/healthz", "/version/",
	} {
		s.fetch("GET", path, "")
	}
	for _, method := range []string{"POST", "PUT", "DELETE", "HEAD"} {
		for _, path := range []string{"/health", "/livez", "/readyz", "/readyz/non_learner", "/version"} {
			s.fetch(method, path, "")
		}
	}
}

// The versions differ, but not the fields.
func TestVersion(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		response := s.httpRequest("GET", "/version", "")
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		if err != nil {
			s.Fatal(err)
		}
		fields := make(map[string]string)
		if err := json.Unmarshal(text, &fields); err != nil {
			s.Fatalf("%s: %s: %v", s.name, text, err)
		}
		s.expectDifference("version", func() { s.record("GET /version", string(text)) })
		delete(fields, "cleat")
		s.record("fields of GET /version", responseHead(response)+strings.Join(sortedKeys(fields), " "))
		if s.name == "etcd" && fields["storage"] == "3.5.0" { // until some seconds after its start
			fields["storage"] = fields["etcdcluster"]
		}
		s.record("API version of GET /version", withoutPatch(fields["etcdserver"])+" "+fields["etcdcluster"]+" "+fields["storage"])
	})
}

// The values differ, but not the names.
func TestDebugVariables(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		response := s.httpRequest("GET", "/debug/vars", "")
		defer response.Body.Close()
		vars := make(map[string]any)
		if err := json.NewDecoder(response.Body).Decode(&vars); err != nil {
			s.Fatalf("%s: %v", s.name, err)
		}
		s.expectDifference("debug variables", func() { s.record("GET /debug/vars", strings.Join(sortedKeys(vars), " ")) })
		delete(vars, "raft.status")
		delete(vars, "file_descriptor_limit")
		s.record("Go's variables of GET /debug/vars", responseHead(response)+strings.Join(sortedKeys(vars), " "))
		for _, path := range []string{"/debug", "/debug/", "/debug/vars/", "/debug/requests", "/config/local/log"} {
			s.fetch("GET", path, "")
		}
		s.fetch("POST", "/debug/vars", "")
		s.fetch("HEAD", "/debug/vars", "")
	})
}
