// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// A node is a whole Kubernetes cluster of real programs, in namespaces of its own:
//
//	kube-scheduler, kube-controller-manager, CoreDNS ──► kube-apiserver ──► three cleatd
//	                                                          ▲
//	pods on a bridge ◄── runc ◄── containerd ◄── kubelet ─────┘
//
// It has no kube-proxy. The API server has the address of its Service, and the chart's
// Service is headless.
const (
	nodeIP     = "10.0.0.1"
	isolated   = "CLEAT_TEST_ISOLATED"
	containerd = ".build/debian/containerd/usr/bin/containerd"
	cniBridge  = ".build/debian/containernetworking-plugins/usr/lib/cni/bridge"
	pauseImage = "test.invalid/pause:1"
)

const containerdConfig = `version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = %q
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = %q, conf_dir = %q }
`

const networkConfig = `{"cniVersion": "1.0.0", "name": "pods", "plugins": [
{"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.1.0.0/16"}}]}`

const kubeletConfig = `apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [` + nodeIP + `]
clusterDomain: cluster.local
resolvConf: ""
syncFrequency: 5s # at which it updates mounted Secrets
# It accepts the machine as it is.
protectKernelDefaults: true
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
makeIPTablesUtilChains: false
oomScoreAdj: 0
maxOpenFiles: 4096
volumePluginDir: /var/lib/kubelet/volume-plugins
localStorageCapacityIsolation: false
evictionHard: {memory.available: "0%"}
imageGCHighThresholdPercent: 100
`

// isolate runs the test once more, through isolate.sh, and reports whether this is that run.
func isolate(t *testing.T) bool {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("only root may start containers")
	}
	if os.Getenv(isolated) == t.Name() {
		return true
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command("sh", "isolate.sh", self, "-test.run", "^"+t.Name()+"$", "-test.v", "-test.timeout", "20m")
	c.Env = append(os.Environ(), isolated+"="+t.Name())
	c.Stdout, c.Stderr = t.Output(), t.Output()
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := c.Run(); err != nil {
		t.Fatal(err)
	}
	return false
}

// startNode starts the cluster, which has the image in dist, and returns that image's name.
// The test must be isolated.
func startNode(t *testing.T) (a *apiserver, image string) {
	t.Helper()
	run(t, "ip", "address", "add", nodeIP+"/32", "dev", "lo")
	c := startCluster(t)
	a = startAPIServerAt(t, "127.0.0.1:443", c.dir, c.store(c.issueCertificate(t)),
		"--bind-address", "0.0.0.0", "--kubelet-preferred-address-types", "InternalIP")
	a.startControllers(t, "*", "--root-ca-file", filepath.Join(a.dir, "apiserver.crt"))
	a.startScheduler(t)
	image = startContainerd(t, a.dir)
	kubeconfig := filepath.Join(a.dir, "kubeconfig")
	writeFiles(t, a.dir, map[string][]byte{
		"kubelet.yaml": []byte(kubeletConfig),
		"Corefile":     fmt.Appendf(nil, ". {\nkubernetes cluster.local {\nkubeconfig %s\n}\n}\n", kubeconfig),
	})
	dns := start(t, filepath.Join(a.dir, "dns.log"), program(t, ".build/tools/clusterdns", "node"), "-conf", filepath.Join(a.dir, "Corefile"))
	kubelet := start(t, filepath.Join(a.dir, "kubelet.log"), program(t, ".build/kubernetes/kubelet", "node"),
		"--config", filepath.Join(a.dir, "kubelet.yaml"), "--kubeconfig", kubeconfig, "--hostname-override", "node", "--node-ip", nodeIP)
	for range 16 { // a volume is never used again
		a.createVolume(t, "local", corev1.LabelHostname, "node")
	}
	eventually(t, "the node is ready", func(ctx context.Context) error {
		node, err := a.client.CoreV1().Nodes().Get(ctx, "node", metav1.GetOptions{})
		if err == nil && len(node.Spec.Taints) > 0 {
			err = fmt.Errorf("%+v", node.Status.Conditions)
		}
		return errors.Join(err, kubelet.running(), dns.running())
	})
	return a, image
}

// startContainerd starts the container runtime, and returns the name of cleat's image in it.
func startContainerd(t *testing.T, dir string) (image string) {
	t.Helper()
	if _, err := exec.LookPath("runc"); err != nil {
		t.Fatalf("%v: run make node", err)
	}
	images, err := filepath.Glob("../../dist/cleat_*_image.tar")
	if err != nil || len(images) != 1 {
		t.Fatalf("%d images in dist, want one: run make image", len(images))
	}
	networks := t.TempDir()
	writeFiles(t, networks, map[string][]byte{"pods.conflist": []byte(networkConfig)})
	writeFiles(t, dir, map[string][]byte{
		"containerd.toml": fmt.Appendf(nil, containerdConfig, pauseImage, filepath.Dir(program(t, cniBridge, "node")), networks),
		"pause.tar":       pauseArchive(t),
	})
	t.Setenv("PATH", filepath.Dir(program(t, containerd, "node"))+":"+os.Getenv("PATH")) // for its shim
	p := start(t, filepath.Join(dir, "containerd.log"), "containerd", "--config", filepath.Join(dir, "containerd.toml"), "--log-level", "warn")
	eventually(t, "containerd responds", func(ctx context.Context) error {
		return errors.Join(exec.CommandContext(ctx, "ctr", "version").Run(), p.running())
	})
	ctr := func(args ...string) string {
		return run(t, "ctr", append([]string{"--namespace", "k8s.io", "images"}, args...)...)
	}
	ctr("import", filepath.Join(dir, "pause.tar"))
	ctr("import", images[0])
	names := strings.Fields(ctr("list", "--quiet"))
	at := slices.IndexFunc(names, func(name string) bool { return strings.Contains(name, "/cleat:") })
	if at < 0 {
		t.Fatalf("containerd has the images %q", names)
	}
	return names[at]
}

// pauseArchive returns the image of a pod's sandbox, as docker save writes it.
func pauseArchive(t *testing.T) []byte {
	t.Helper()
	layer := archive(t, map[string][]byte{"pause": readFile(t, program(t, ".build/kubernetes/pause", "node"))})
	return archive(t, map[string][]byte{
		"layer.tar": layer,
		"config.json": fmt.Appendf(nil, `{"os": "linux", "architecture": %q, "config": {"Entrypoint": ["/pause"]},
			"rootfs": {"type": "layers", "diff_ids": ["sha256:%x"]}}`, runtime.GOARCH, sha256.Sum256(layer)),
		"manifest.json": fmt.Appendf(nil, `[{"Config": "config.json", "RepoTags": [%q], "Layers": ["layer.tar"]}]`, pauseImage),
	})
}

func archive(t *testing.T, files map[string][]byte) []byte {
	t.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for name, content := range files {
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(content))}); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(content); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// dialPod resolves a name that ends in .svc as a pod does, and connects to it.
func dialPod(ctx context.Context, address string) (net.Conn, error) {
	dns := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, nodeIP+":53")
	}
	dialer := net.Dialer{Resolver: &net.Resolver{PreferGo: true, Dial: dns}}
	return dialer.DialContext(ctx, "tcp", strings.Replace(address, ".svc:", ".svc.cluster.local.:", 1))
}
