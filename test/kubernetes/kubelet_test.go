// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// kubelet runs the pods of one node as podman containers: volumes, probes and the end of
// a pod work as with the real one. It knows only what the chart uses, and fails the test
// if there is anything else.
//
//	API server ◄──pods, status──► kubelet ──► podman
type kubelet struct {
	t    *testing.T
	api  *apiserver
	dir  string
	pods sync.WaitGroup

	mu        sync.Mutex
	known     map[types.UID]bool
	addresses map[string]string // of each pod, by its host name
}

const (
	kubeletInterval = 200 * time.Millisecond
	podNetwork      = "pods"
	serviceIP       = "10.0.0.1" // of the API server, as pods see it
)

// startKubelet runs the pods of the default namespace until the test ends.
func startKubelet(t *testing.T, a *apiserver, dir string) *kubelet {
	t.Helper()
	k := &kubelet{t: t, api: a, dir: dir, known: map[types.UID]bool{}, addresses: map[string]string{}}
	if _, err := k.podman(t.Context(), "network", "create", podNetwork); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	k.pods.Go(func() {
		for ctx.Err() == nil {
			k.startNewPods(ctx)
			pause(ctx, kubeletInterval)
		}
	})
	t.Cleanup(func() {
		stop()
		k.pods.Wait()
		if _, err := k.podman(context.Background(), "rm", "--all", "--force", "--time", "0"); err != nil {
			t.Error(err)
		}
	})
	return k
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// command returns podman with storage and networks of its own.
func (k *kubelet) command(ctx context.Context, args ...string) *exec.Cmd {
	storage := filepath.Join(k.dir, "storage")
	return exec.CommandContext(ctx, "podman", append([]string{"--root", storage, "--runroot", storage + "-run", "--network-config-dir", storage + "-networks",
		"--runtime", "runc", "--cgroup-manager", "cgroupfs", "--storage-driver", "vfs"}, args...)...)
}

// podman runs the command, and returns its stdout.
func (k *kubelet) podman(ctx context.Context, args ...string) (string, error) {
	out, err := k.command(ctx, args...).Output()
	if failed := new(exec.ExitError); errors.As(err, &failed) {
		err = fmt.Errorf("podman %s: %w: %s", strings.Join(args, " "), err, failed.Stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (k *kubelet) startNewPods(ctx context.Context) {
	list, err := k.api.client.CoreV1().Pods(metav1.NamespaceDefault).List(ctx, metav1.ListOptions{})
	if err != nil {
		return // it is asked again
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, pod := range list.Items {
		if !k.known[pod.UID] {
			k.known[pod.UID] = true
			k.pods.Go(func() {
				if err := k.run(ctx, &pod); err != nil && ctx.Err() == nil {
					k.t.Errorf("pod %s: %v", pod.Name, err)
				}
			})
		}
	}
}

// run runs a pod from its start to its deletion.
func (k *kubelet) run(ctx context.Context, pod *corev1.Pod) error {
	pods := k.api.client.CoreV1().Pods(pod.Namespace)
	if err := pods.Bind(ctx, &corev1.Binding{ // a pod without a node ends without its grace period
		ObjectMeta: metav1.ObjectMeta{Name: pod.Name, Namespace: pod.Namespace}, Target: corev1.ObjectReference{Kind: "Node", Name: "node"},
	}, metav1.CreateOptions{}); err != nil {
		return err
	}
	for _, c := range pod.Spec.Containers {
		if err := k.startContainer(ctx, pod, c); err != nil {
			return err
		}
	}
	if pod.Spec.RestartPolicy == corev1.RestartPolicyNever {
		return k.runOnce(ctx, pod)
	}
	address, err := k.podman(ctx, "inspect", "--format", "{{.NetworkSettings.Networks."+podNetwork+".IPAddress}}", containerName(pod, pod.Spec.Containers[0]))
	if err != nil {
		return err
	}
	k.mu.Lock()
	k.addresses[hostName(pod)] = address
	k.mu.Unlock()
	for reported := ""; ctx.Err() == nil; pause(ctx, kubeletInterval) {
		now, err := pods.Get(ctx, pod.Name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if now.DeletionTimestamp != nil {
			return k.end(ctx, now)
		}
		ready := k.probe(ctx, pod, address)
		if !ready {
			for _, c := range pod.Spec.Containers { // restartPolicy: Always
				if _, err := k.podman(ctx, "start", containerName(pod, c)); err != nil {
					return err
				}
			}
		}
		status := fmt.Sprintf(`{"status": {"phase": "Running", "podIP": %q, "podIPs": [{"ip": %[1]q}], "conditions": [{"type": "Ready", "status": %q}]}}`,
			address, map[bool]string{true: "True", false: "False"}[ready])
		if status == reported {
			continue
		}
		if _, err := pods.Patch(ctx, pod.Name, types.StrategicMergePatchType, []byte(status), metav1.PatchOptions{}, "status"); err != nil {
			return err
		}
		reported = status
	}
	return nil
}

// runOnce reports how the only container of a Job's pod exits.
func (k *kubelet) runOnce(ctx context.Context, pod *corev1.Pod) error {
	pods := k.api.client.CoreV1().Pods(pod.Namespace)
	for ; ctx.Err() == nil; pause(ctx, kubeletInterval) {
		now, err := pods.Get(ctx, pod.Name, metav1.GetOptions{})
		if err != nil {
			return gone(err) // a pod that has finished needs no kubelet for its deletion
		}
		if now.DeletionTimestamp != nil {
			return k.end(ctx, now)
		}
		state, err := k.podman(ctx, "inspect", "--format", "{{.State.Running}} {{.State.ExitCode}}", containerName(pod, pod.Spec.Containers[0]))
		if err != nil {
			return err
		}
		phase := cmp.Or(map[string]corev1.PodPhase{"true 0": corev1.PodRunning, "false 0": corev1.PodSucceeded}[state], corev1.PodFailed)
		status := fmt.Sprintf(`{"status": {"phase": %q}}`, phase)
		if _, err := pods.Patch(ctx, pod.Name, types.StrategicMergePatchType, []byte(status), metav1.PatchOptions{}, "status"); err != nil || phase != corev1.PodRunning {
			return err
		}
	}
	return nil
}

// probe asks the readiness probe of the first container.
func (k *kubelet) probe(ctx context.Context, pod *corev1.Pod, address string) bool {
	c := pod.Spec.Containers[0]
	for _, port := range c.Ports {
		if port.Name != c.ReadinessProbe.HTTPGet.Port.StrVal {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, time.Duration(c.ReadinessProbe.TimeoutSeconds)*time.Second)
		defer cancel()
		url := "http://" + net.JoinHostPort(address, fmt.Sprint(port.ContainerPort)) + c.ReadinessProbe.HTTPGet.Path
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return false
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return false
		}
		_ = response.Body.Close()
		return response.StatusCode == http.StatusOK
	}
	return false
}

// end runs the preStop hooks, stops the containers and deletes the pod.
func (k *kubelet) end(ctx context.Context, pod *corev1.Pod) error {
	grace := fmt.Sprint(*pod.DeletionGracePeriodSeconds)
	for _, c := range pod.Spec.Containers {
		if c.Lifecycle != nil {
			said, err := k.podman(ctx, append([]string{"exec", containerName(pod, c)}, c.Lifecycle.PreStop.Exec.Command...)...)
			k.t.Logf("preStop of %s: %q, %v", pod.Name, said, err) // a failure is only an event
		}
	}
	for _, c := range pod.Spec.Containers {
		if _, err := k.podman(ctx, "rm", "--force", "--time", grace, containerName(pod, c)); err != nil {
			return err
		}
	}
	now := int64(0)
	err := k.api.client.CoreV1().Pods(pod.Namespace).Delete(ctx, pod.Name, metav1.DeleteOptions{GracePeriodSeconds: &now, Preconditions: &metav1.Preconditions{UID: &pod.UID}})
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}

func containerName(pod *corev1.Pod, c corev1.Container) string {
	return fmt.Sprintf("%s-%s-%s", pod.Name, c.Name, pod.UID[:8])
}

// hostName returns the name that the pod has by its headless Service.
func hostName(pod *corev1.Pod) string {
	return fmt.Sprintf("%s.%s.%s.svc", pod.Spec.Hostname, pod.Spec.Subdomain, pod.Namespace)
}

func (k *kubelet) startContainer(ctx context.Context, pod *corev1.Pod, c corev1.Container) error {
	host, port, err := net.SplitHostPort(strings.TrimPrefix(k.api.config.Host, "https://"))
	if err != nil {
		return fmt.Errorf("%s: %w", host, err)
	}
	user := pod.Spec.SecurityContext
	args := []string{"run", "--detach", "--pull", "never", "--name", containerName(pod, c), "--hostname", cmp.Or(pod.Spec.Hostname, pod.Name), "--network", podNetwork,
		"--ulimit", "nofile=20000:20000", "--ulimit", "nproc=1000:1000", "--cap-drop", "all", "--read-only", "--read-only-tmpfs=false",
		"--dns-option", "timeout:1", "--dns-option", "attempts:1", // podman's DNS does not respond for a stopped pod
		"--user", fmt.Sprintf("%d:%d", *user.RunAsUser, *user.RunAsGroup),
		"--env", "KUBERNETES_SERVICE_HOST=" + serviceIP, "--env", "KUBERNETES_SERVICE_PORT=" + port}
	if c.Name == pod.Spec.Containers[0].Name && pod.Spec.Subdomain != "" {
		args = append(args, "--network-alias", hostName(pod))
	}
	if len(c.Command) > 0 {
		args = append(args, "--entrypoint", c.Command[0])
	}
	values := map[string]string{}
	for _, v := range c.Env {
		value := os.Expand(strings.NewReplacer("$(", "${", ")", "}").Replace(v.Value), func(name string) string { return values[name] })
		switch from := v.ValueFrom; {
		case from != nil && from.SecretKeyRef != nil:
			secret, err := k.api.client.CoreV1().Secrets(pod.Namespace).Get(ctx, from.SecretKeyRef.Name, metav1.GetOptions{})
			if err != nil {
				return err
			}
			value = string(secret.Data[from.SecretKeyRef.Key])
		case from != nil:
			value = map[string]string{"metadata.name": pod.Name, "metadata.namespace": pod.Namespace}[from.FieldRef.FieldPath]
		}
		values[v.Name] = value
		args = append(args, "--env", v.Name+"="+value)
	}
	mounts := append([]corev1.VolumeMount{{Name: "service account", MountPath: "/var/run/secrets/kubernetes.io/serviceaccount", ReadOnly: true}}, c.VolumeMounts...)
	for _, m := range mounts {
		path, err := k.volume(ctx, pod, m.Name)
		if err != nil {
			return fmt.Errorf("volume %s: %w", m.Name, err)
		}
		args = append(args, "--volume", path+":"+m.MountPath+map[bool]string{true: ":ro"}[m.ReadOnly])
	}
	args = append(args, c.Image)
	if len(c.Command) > 0 {
		args = append(args, c.Command[1:]...)
	}
	_, err = k.podman(ctx, args...)
	return err
}

// volume returns the directory of a pod's volume, and creates it if it is new.
func (k *kubelet) volume(ctx context.Context, pod *corev1.Pod, name string) (string, error) {
	id, files, mode := string(pod.UID)+"-"+strings.ReplaceAll(name, " ", "-"), map[string][]byte{}, os.FileMode(0o770)
	for _, v := range pod.Spec.Volumes {
		switch {
		case v.Name != name || v.EmptyDir != nil:
		case v.Secret != nil:
			secret, err := k.api.client.CoreV1().Secrets(pod.Namespace).Get(ctx, v.Secret.SecretName, metav1.GetOptions{})
			if err != nil {
				return "", err
			}
			for key, content := range secret.Data {
				if len(v.Secret.Items) == 0 || slices.Contains(v.Secret.Items, corev1.KeyToPath{Key: key, Path: key}) {
					files[key] = content
				}
			}
		case v.PersistentVolumeClaim != nil:
			claim, err := k.api.client.CoreV1().PersistentVolumeClaims(pod.Namespace).Get(ctx, v.PersistentVolumeClaim.ClaimName, metav1.GetOptions{})
			if err != nil {
				return "", err
			}
			id = string(claim.UID)
		default:
			return "", errors.New("the test does not know its kind")
		}
	}
	if name == "service account" {
		var err error
		files, err = k.api.serviceAccount(ctx, pod.Spec.ServiceAccountName)
		if err != nil {
			return "", err
		}
	}
	path, group := filepath.Join(k.dir, "volumes", id), int(*pod.Spec.SecurityContext.FSGroup)
	if err := errors.Join(os.MkdirAll(path, mode), os.Chown(path, 0, group), os.Chmod(path, mode|os.ModeSetgid)); err != nil {
		return "", err
	}
	for name, content := range files {
		at := filepath.Join(path, name)
		if err := errors.Join(os.WriteFile(at, content, 0o440), os.Chown(at, 0, group)); err != nil {
			return "", err
		}
	}
	return path, nil
}
