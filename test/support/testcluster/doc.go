// SPDX-License-Identifier: Apache-2.0

// Package testcluster runs members and clusters of the built programs, bin/cleatd and
// bin/cleatctl. A test that uses it needs make build, and so the build tag integration.
//
//	func TestPut_SurvivesTheLeader(t *testing.T) {
//		cluster := testcluster.StartCluster(t, 3)
//		leader := cluster.AwaitLeader(t)
//		leader.Ctl(t, "put", "greeting", "hello")
//		leader.Kill()
//		next := cluster.Running().AwaitLeader(t)
//		if got := next.Ctl(t, "get", "greeting", "--print-value-only"); got != "hello\n" {
//			t.Errorf("got %q", got)
//		}
//	}
//
// A [Member] is a directory and a command line, and outlives its processes: Start runs it again
// on the same data, after the test may have changed its flags or its program. A [Cluster] is a
// list of members.
//
// No process outlives its test, and a test that fails shows the log of every process that it has
// started. A wait for a member fails the test after [testprocess.Timeout].
//
// Package testprocess runs the processes, and also any other program, such as etcd. Package
// cleattest runs a member inside the test's own process.
package testcluster
