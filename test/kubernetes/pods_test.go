// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// release is the chart on a node, installed with two clients.
type release struct {
	t     *testing.T
	api   *apiserver
	dir   string // has the kubeconfig
	image string
}

// newRelease starts a node. A failed test prints the state and the logs of its pods.
func newRelease(t *testing.T) *release {
	t.Helper()
	a, image := startNode(t)
	r := &release{t: t, api: a, dir: a.dir, image: image}
	t.Cleanup(func() {
		for _, command := range []string{"get pods,pvc,events", "logs --selector app.kubernetes.io/instance=cleat --all-containers --prefix --tail 40"} {
			if t.Failed() {
				t.Log(r.tryKubectl(context.Background(), "", strings.Fields(command)...))
			}
		}
	})
	return r
}

func (r *release) helm(act string, more ...string) {
	r.t.Helper()
	values := "image=" + r.image + ",clients[0].user=app,clients[1].user=other,clients[1].namespace=kube-public"
	helm(r.t, r.dir, append([]string{act, "cleat", chart, "--set", values}, more...)...)
}

// tryKubectl runs kubectl with that input, and returns its stdout.
func (r *release) tryKubectl(ctx context.Context, input string, args ...string) (string, error) {
	var said strings.Builder
	c := exec.CommandContext(ctx, program(r.t, ".build/kubernetes/kubectl", "node"), args...)
	c.Env = append(os.Environ(), "KUBECONFIG="+filepath.Join(r.dir, "kubeconfig"))
	c.Stdin, c.Stderr = strings.NewReader(input), &said
	out, err := c.Output()
	if err != nil {
		err = fmt.Errorf("kubectl %s: %w: %s%s", strings.Join(args, " "), err, out, &said)
	}
	return string(out), err
}

// kubectl runs a command of kubectl that must succeed.
func (r *release) kubectl(args ...string) string {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), timeout)
	defer cancel()
	out, err := r.tryKubectl(ctx, "", args...)
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// ctl runs cleatctl in a pod.
func (r *release) ctl(ctx context.Context, pod, input string, args ...string) (string, error) {
	return r.tryKubectl(ctx, input, append([]string{"exec", "-i", pod, "-c", "cleatd", "--", "cleatctl"}, args...)...)
}

// follow runs the n commands of helm and kubectl in a section of the manual, whose arguments
// have no spaces.
func (r *release) follow(page, heading string, n int) {
	r.t.Helper()
	section := fromManual(r.t, page, "(?s)\n## "+heading+"\n(.*?)(?:\n## |$)", 1)[0]
	commands := regexp.MustCompile(`(?m)^ *(helm|kubectl) (.*)`).FindAllStringSubmatch(section, -1)
	if len(commands) != n {
		r.t.Fatalf("%q in docs/%s has %d commands, want %d", heading, page, len(commands), n)
	}
	for _, command := range commands {
		args := strings.Fields(strings.NewReplacer("'", "", "packaging/kubernetes/cleat", chart).Replace(command[2]))
		switch {
		case command[1] == "helm":
			helm(r.t, r.dir, args...)
		case args[0] == "exec": // as often as a reader would who waits for a pod
			eventually(r.t, command[0], func(ctx context.Context) error {
				_, err := r.tryKubectl(ctx, "", args...)
				return err
			})
		default:
			r.kubectl(args...)
		}
	}
}

// awaitReady waits until the StatefulSet has so many pods, all ready and of its newest
// revision.
func (r *release) awaitReady(pods int32) {
	r.t.Helper()
	began := time.Now()
	eventually(r.t, fmt.Sprintf("%d pods are ready", pods), func(ctx context.Context) error {
		set, err := r.api.client.AppsV1().StatefulSets(metav1.NamespaceDefault).Get(ctx, "cleat", metav1.GetOptions{})
		if err != nil {
			return err
		}
		s := set.Status
		if s.ObservedGeneration != set.Generation || s.Replicas != pods || s.ReadyReplicas != pods || s.CurrentRevision != s.UpdateRevision {
			return fmt.Errorf("%+v", s)
		}
		return r.checkReady(ctx) // the status may be older than the pods
	})
	r.t.Logf("%d pods are ready after %v", pods, time.Since(began).Round(100*time.Millisecond))
}

func (r *release) checkReady(ctx context.Context) error {
	list, err := r.api.client.CoreV1().Pods(metav1.NamespaceDefault).List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/name=cleat"})
	if err != nil {
		return err
	}
	for _, pod := range list.Items {
		ready := slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool { return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue })
		if !ready || pod.DeletionTimestamp != nil {
			return fmt.Errorf("%s is not ready: %+v", pod.Name, pod.Status)
		}
	}
	return nil
}

// scale changes the number of pods as the documentation says.
func (r *release) scale(pods int32) {
	r.t.Helper()
	r.helm("upgrade", "--reset-then-reuse-values", "--set", fmt.Sprint("replicas=", pods))
	r.awaitReady(pods)
}

// connect connects as a program does that mounts the Secret of the client.
func (r *release) connect(members ...string) *clientv3.Client {
	r.t.Helper()
	dir := r.t.TempDir()
	eventually(r.t, "the client has a certificate", func(ctx context.Context) error {
		secret, err := r.api.client.CoreV1().Secrets(metav1.NamespaceDefault).Get(ctx, "cleat-app", metav1.GetOptions{})
		if err == nil && len(secret.Data["tls.crt"]) == 0 {
			err = errors.New("the Secret is empty")
		}
		if err == nil {
			writeFiles(r.t, dir, secret.Data)
		}
		return err
	})
	var endpoints []string
	for _, name := range members {
		endpoints = append(endpoints, "https://"+name+".cleat.default.svc:2379")
	}
	return connect(r.t, clientv3.Config{Endpoints: endpoints, TLS: secretFiles(dir).load(r.t), DialOptions: []grpc.DialOption{grpc.WithContextDialer(dialPod)}})
}

// members returns the IDs of all members by name.
func (r *release) members(client *clientv3.Client) map[string]uint64 {
	r.t.Helper()
	var list *clientv3.MemberListResponse
	eventually(r.t, "the members are listed", func(ctx context.Context) (err error) {
		list, err = client.MemberList(ctx)
		return err
	})
	ids := map[string]uint64{}
	for _, m := range list.Members {
		ids[m.Name] = m.ID
		if m.IsLearner {
			r.t.Errorf("%s is a learner", m.Name)
		}
	}
	return ids
}

// putUntil puts one key after the other until ctx ends, and returns how many were
// acknowledged.
func putUntil(ctx context.Context, client *clientv3.Client) (acknowledged []string, failed int) {
	pace := time.Tick(20 * time.Millisecond)
	for n := 0; ctx.Err() == nil; n++ {
		key := fmt.Sprintf("key %06d", n)
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		if _, err := client.Put(attempt, key, "v"); err == nil {
			acknowledged = append(acknowledged, key)
		} else {
			failed++
		}
		cancel()
		<-pace
	}
	return acknowledged, failed
}

// Nobody types a command for cleat here: what an administrator does to a StatefulSet is
// enough.
func TestPods_OutliveWhatHappensToThem(t *testing.T) {
	if !isolate(t) {
		return
	}
	r := newRelease(t)
	r.helm("install")
	r.awaitReady(3)
	client := r.connect("cleat-0", "cleat-1", "cleat-2")
	first := r.members(client)
	r.kubectl("wait", "--namespace", "kube-public", "secret/cleat-other", `--for=jsonpath={.data.tls\.crt}`, "--timeout", timeout.String())
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var acknowledged []string
	var failed int
	var writing sync.WaitGroup
	writing.Go(func() { acknowledged, failed = putUntil(ctx, client) })

	r.kubectl("delete", "pod", "cleat-1")
	r.awaitReady(3)
	if now := r.members(client); len(now) != 3 || now["cleat-1"] != first["cleat-1"] {
		t.Errorf("after a pod was deleted: %x, before %x", now, first)
	}

	r.follow("start/helm.md", "Replace a lost volume", 3)
	r.awaitReady(3)
	if now := r.members(client); len(now) != 3 || now["cleat-0"] == first["cleat-0"] || now["cleat-2"] != first["cleat-2"] {
		t.Errorf("after the founder has lost its volume: %x, before %x", now, first)
	}

	r.helm("upgrade", "--set", "settings.log-level=debug,podAnnotations.team=shop") // a rolling update
	r.awaitReady(3)
	const describe = `jsonpath={range .items[*]}{.metadata.annotations.team} {.metadata.uid} {end}`
	pods := r.kubectl("get", "pods", "-o", describe)
	if strings.Count(pods, "shop") != 3 {
		t.Errorf("after the upgrade, the pods are %s", pods)
	}

	r.follow("start/helm.md", "Enlarge the volumes", 5)
	r.awaitReady(3)
	if now := r.kubectl("get", "pods", "-o", describe); now != pods {
		t.Errorf("after the volumes were enlarged, the pods are %s, before %s", now, pods)
	}

	r.scale(5)
	if sizes := r.kubectl("get", "pvc", "-o", "jsonpath={..requests.storage}"); sizes != "16Gi 16Gi 16Gi 16Gi 16Gi" {
		t.Errorf("the claims ask for %s", sizes)
	}
	five := r.members(client)
	r.scale(3)
	if now := r.members(client); len(five) != 5 || len(now) != 3 || now["cleat-2"] != first["cleat-2"] {
		t.Errorf("scaled to five: %x, and back: %x", five, now)
	}
	r.scale(4) // the fourth has the volume of a removed member
	if now := r.members(client); len(now) != 4 || now["cleat-3"] == five["cleat-3"] {
		t.Errorf("scaled to four: %x, before %x", now, five)
	}

	stop()
	writing.Wait()
	r.scale(0) // a pause: nobody leaves
	r.scale(4)
	t.Logf("%d writes were acknowledged, %d failed", len(acknowledged), failed)
	if len(acknowledged) == 0 {
		t.Error("no write was acknowledged")
	}
	for _, name := range []string{"cleat-0", "cleat-1", "cleat-2", "cleat-3"} {
		got, err := r.connect(name).Get(t.Context(), "key ", clientv3.WithPrefix(), clientv3.WithKeysOnly())
		if err != nil {
			t.Fatal(err)
		}
		there := map[string]bool{}
		for _, kv := range got.Kvs {
			there[string(kv.Key)] = true
		}
		for _, key := range acknowledged {
			if !there[key] {
				t.Errorf("%s has no %q, which was acknowledged", name, key)
			}
		}
	}
}

// A pod that is alone cannot tell a new volume from a lost one, so it creates no cluster.
func TestPods_OneReplicaFoundsOnlyOnRequest(t *testing.T) {
	if !isolate(t) {
		return
	}
	r := newRelease(t)
	awaitRefusal := func() {
		t.Helper()
		eventually(t, "cleat-0 refuses to found a cluster", func(ctx context.Context) error {
			if out, err := r.ctl(ctx, "cleat-0", "", "status"); !strings.Contains(fmt.Sprint(out, err), "join names no other machine") {
				return fmt.Errorf("%s%v", out, err)
			}
			return nil
		})
	}
	r.helm("install", "--set", "replicas=1")
	awaitRefusal()
	r.follow("reference/helm-chart.md", "One replica", 1)
	r.awaitReady(1)
	r.kubectl("scale", "statefulset", "cleat", "--replicas", "3")
	r.awaitReady(3)
	client := r.connect("cleat-1", "cleat-2")
	before := r.members(client)

	r.kubectl("delete", "pvc", "data-cleat-0", "--wait=false")
	r.kubectl("delete", "pod", "cleat-0")
	awaitRefusal()

	r.helm("upgrade", "--set", "replicas=3")
	r.kubectl("delete", "pod", "cleat-0") // a rolling update waits for it
	r.awaitReady(3)
	if now := r.members(r.connect("cleat-0")); len(now) != 3 || now["cleat-1"] != before["cleat-1"] {
		t.Errorf("the first pod has the members %x, before %x", now, before)
	}
}
