// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const isolated = "CLEAT_TEST_ISOLATED"

// isolate runs the test once more, in namespaces whose processes end with it, and
// reports whether this is that run. There, all ports are free and the API server has the
// address of its Service.
func isolate(t *testing.T) bool {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("only root may start containers")
	}
	if _, err := exec.LookPath("podman"); err != nil {
		t.Fatal("podman is missing: sh packaging/dev/setup.sh podman")
	}
	if os.Getenv(isolated) == t.Name() {
		run(t, "mount", "-t", "proc", "proc", "/proc")
		run(t, "mount", "-t", "tmpfs", "run", "/run") // podman's DNS server keeps its process ID there
		run(t, "ip", "link", "set", "lo", "up")
		run(t, "ip", "address", "add", serviceIP+"/32", "dev", "lo")
		return true
	}
	c := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run", "^"+t.Name()+"$", "-test.v", "-test.timeout", "20m")
	c.Env = append(os.Environ(), isolated+"="+t.Name())
	c.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	said, err := c.CombinedOutput()
	t.Logf("%s", said)
	if err != nil {
		t.Fatal(err)
	}
	return false
}

// release is the chart, installed with one client.
type release struct {
	t       *testing.T
	api     *apiserver
	kubelet *kubelet
	dir     string
	image   string
}

// newRelease prepares a node with the image in dist.
func newRelease(t *testing.T) *release {
	t.Helper()
	c := startCluster(t)
	r := &release{t: t, api: startAPIServer(t, c.dir, c.store(c.issueCertificate(t)), "--bind-address", "0.0.0.0"), dir: tempDir(t)}
	r.api.startControllers(t, "statefulset-controller,job-controller,persistentvolumeclaim-protection-controller,garbage-collector-controller")
	r.kubelet = startKubelet(t, r.api, r.dir)
	images, err := filepath.Glob("../../dist/cleat_*_image.tar")
	if err != nil || len(images) != 1 {
		t.Fatalf("%d images in dist, want one: run make image", len(images))
	}
	loaded, err := r.kubelet.podman(t.Context(), "load", "--quiet", "--input", images[0])
	if err != nil {
		t.Fatal(err)
	}
	r.image = strings.TrimPrefix(loaded, "Loaded image: ")
	r.api.writeKubeconfig(t, r.dir)
	return r
}

func (r *release) helm(act string, more ...string) {
	r.t.Helper()
	helm(r.t, r.dir, append([]string{act, "cleat", chart, "--set", "image=" + r.image + ",clients[0].user=app"}, more...)...)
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

// deletePod deletes a pod, and waits until there is another one of its name.
func (r *release) deletePod(name string) {
	r.t.Helper()
	pods := r.api.client.CoreV1().Pods(metav1.NamespaceDefault)
	old, err := pods.Get(r.t.Context(), name, metav1.GetOptions{})
	if err == nil {
		err = pods.Delete(r.t.Context(), name, metav1.DeleteOptions{})
	}
	if err != nil {
		r.t.Fatal(err)
	}
	eventually(r.t, name+" is replaced", func(ctx context.Context) error {
		now, err := pods.Get(ctx, name, metav1.GetOptions{})
		if err == nil && now.UID == old.UID {
			err = errors.New("it is still there")
		}
		return err
	})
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
	resolve := func(ctx context.Context, address string) (net.Conn, error) {
		host, port, err := net.SplitHostPort(address)
		if err != nil {
			return nil, err
		}
		r.kubelet.mu.Lock()
		host = r.kubelet.addresses[host]
		r.kubelet.mu.Unlock()
		return new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(host, port))
	}
	return connect(r.t, clientv3.Config{Endpoints: endpoints, TLS: secretFiles(dir).load(r.t), DialOptions: []grpc.DialOption{grpc.WithContextDialer(resolve)}})
}

// members returns the IDs of all members by name.
func (r *release) members(client *clientv3.Client) map[string]uint64 {
	r.t.Helper()
	list, err := client.MemberList(r.t.Context())
	if err != nil {
		r.t.Fatal(err)
	}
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
	for n := 0; ctx.Err() == nil; n++ {
		key := fmt.Sprintf("key %06d", n)
		attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		if _, err := client.Put(attempt, key, "v"); err == nil {
			acknowledged = append(acknowledged, key)
		} else {
			failed++
		}
		cancel()
		pause(ctx, 5*time.Millisecond)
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
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var acknowledged []string
	var failed int
	var writing sync.WaitGroup
	writing.Go(func() { acknowledged, failed = putUntil(ctx, client) })

	r.deletePod("cleat-1")
	r.awaitReady(3)
	if now := r.members(client); len(now) != 3 || now["cleat-1"] != first["cleat-1"] {
		t.Errorf("after a pod was deleted: %x, before %x", now, first)
	}

	if err := r.api.client.CoreV1().PersistentVolumeClaims(metav1.NamespaceDefault).Delete(t.Context(), "data-cleat-0", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	r.deletePod("cleat-0")
	r.awaitReady(3)
	if now := r.members(client); len(now) != 3 || now["cleat-0"] == first["cleat-0"] || now["cleat-2"] != first["cleat-2"] {
		t.Errorf("after the founder has lost its volume: %x, before %x", now, first)
	}

	r.helm("upgrade", "--set", "settings.log-level=debug") // a rolling update
	r.awaitReady(3)

	r.scale(5)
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
