// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

// apiserver is a running kube-apiserver.
type apiserver struct {
	process *process
	dir     string // has its certificate
	config  *rest.Config
	client  *kubernetes.Clientset // with all rights
}

// startAPIServer starts kube-apiserver with the storage flags that docs/operate/kubernetes.md
// gives, and with more. The other flags let it run alone, without nodes or controllers.
func startAPIServer(t testing.TB, dir string, s store, more ...string) *apiserver {
	t.Helper()
	return startAPIServerAt(t, freeAddress(t), dir, s, append(more, "--disable-admission-plugins", "ServiceAccount")...)
}

func startAPIServerAt(t testing.TB, address, dir string, s store, more ...string) *apiserver {
	t.Helper()
	const token = "administrator"
	keyFile, tokenFile := filepath.Join(dir, "accounts.key"), filepath.Join(dir, "tokens.csv")
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		t.Fatal(err)
	}
	writeKey(t, keyFile)
	if err := os.WriteFile(tokenFile, []byte(token+",administrator,1,system:masters\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	config := &rest.Config{Host: "https://" + address, BearerToken: token, QPS: -1,
		TLSClientConfig: rest.TLSClientConfig{Insecure: true}} // it makes a certificate for itself
	config.Wrap(func(next http.RoundTripper) http.RoundTripper { return noRetries{next} })
	flags := append([]string{
		"--etcd-servers", s.urls, "--etcd-cafile", s.ca, "--etcd-certfile", s.cert, "--etcd-keyfile", s.key,
		"--bind-address", "127.0.0.1", "--secure-port", port, "--advertise-address", "127.0.0.1", "--endpoint-reconciler-type", "none",
		"--cert-dir", dir, "--token-auth-file", tokenFile, "--authorization-mode", "RBAC", "--service-cluster-ip-range", "10.0.0.0/24",
		"--service-account-issuer", "https://" + address, "--service-account-signing-key-file", keyFile, "--service-account-key-file", keyFile,
	}, more...)
	a := &apiserver{dir: dir, config: config,
		process: start(t, filepath.Join(dir, "apiserver.log"), program(t, ".build/kubernetes/kube-apiserver", "kube-apiserver"), flags...)}
	a.client, err = kubernetes.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, "kube-apiserver is ready", func(ctx context.Context) error {
		_, err := a.client.RESTClient().Get().AbsPath("/readyz").DoRaw(ctx)
		if err == nil {
			_, err = a.client.CoreV1().Namespaces().Get(ctx, metav1.NamespaceDefault, metav1.GetOptions{})
		}
		return errors.Join(err, a.process.running())
	})
	return a
}

// startControllers starts kube-controller-manager with some of its controllers.
func (a *apiserver) startControllers(t testing.TB, names string, more ...string) *process {
	t.Helper()
	a.writeKubeconfig(t, a.dir)
	return start(t, filepath.Join(a.dir, "controllers.log"), program(t, ".build/kubernetes/kube-controller-manager", "kube-apiserver"),
		append(more, "--kubeconfig", filepath.Join(a.dir, "kubeconfig"), "--secure-port", "0", "--leader-elect=false", "--kube-api-qps", "200", "--controllers", names)...)
}

// startScheduler starts kube-scheduler, after the controllers.
func (a *apiserver) startScheduler(t testing.TB) {
	t.Helper()
	start(t, filepath.Join(a.dir, "scheduler.log"), program(t, ".build/kubernetes/kube-scheduler", "node"),
		"--kubeconfig", filepath.Join(a.dir, "kubeconfig"), "--secure-port", "0", "--leader-elect=false")
}

// noRetries hides Retry-After from client-go. It would repeat requests whose first
// attempt may have changed something, and tests could not tell a doubled write.
type noRetries struct{ next http.RoundTripper }

func (r noRetries) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := r.next.RoundTrip(request)
	if err == nil {
		response.Header.Del("Retry-After")
	}
	return response, err
}

// writeKey writes the key that signs tokens of service accounts.
func writeKey(t testing.TB, path string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: raw}), 0o600); err != nil {
		t.Fatal(err)
	}
}
