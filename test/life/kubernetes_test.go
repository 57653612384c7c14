// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatd/cleat/test/support/testkube"
	"github.com/cleatd/cleat/test/support/testprocess"
)

const (
	apiPort    = "21443"
	namespaces = "/api/v1/namespaces"
	configMaps = namespaces + "/default/configmaps"

	// compactionInterval is that of kube-apiserver, which keeps between one and two of them.
	compactionInterval = time.Minute
)

// kubernetes is a control plane without nodes. Its apiserver has a certificate of the outside CA.
type kubernetes struct {
	life                   *life
	api                    *testkube.APIServer
	apiserver, controllers *service
}

func (l *life) newKubernetes() *kubernetes {
	k := &kubernetes{life: l, api: testkube.NewAPIServer(l.t, l.dir, l.newHost(), apiPort, l.corp, requestTimeout)}
	k.apiserver, k.controllers = l.newService("kube-apiserver", 0), l.newService("kube-controller-manager", 0)
	k.controllers.mayExit.Store(true) // when it cannot renew its lease
	l.writeFile("apiserver.pem", string(l.corp.Client(l.t, "apiserver", oneYear).WithKey(l.t)))
	l.writeFile("kubeconfig", fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "life",
		"clusters": [{"name": "life", "cluster": {"server": %q, "certificate-authority": "corp.crt"}}],
		"users": [{"name": "life", "user": {"token": %q}}],
		"contexts": [{"name": "life", "context": {"cluster": "life", "user": "life"}}]}`, k.api.URL, k.api.Token))
	return k
}

func (k *kubernetes) start() {
	k.restartAPIServer()
	k.startControllers()
	k.create(deployments("default"), deployment)
	k.startWriter()
	k.startChurn()
}

func (k *kubernetes) restartAPIServer() {
	k.apiserver.kill() // a graceful stop waits a minute for the watches of the controllers
	k.startAPIServer(k.life.addresses(clientPort))
}

func (k *kubernetes) startAPIServer(endpoints []string) {
	l := k.life
	k.apiserver.start(testprocess.Program(l.t, ".build/kubernetes/kube-apiserver"), slices.Concat(k.api.Flags, []string{
		"--etcd-servers", "https://" + strings.Join(endpoints, ",https://"),
		"--etcd-cafile", l.path("corp.crt"),
		"--etcd-certfile", l.path("apiserver.pem"), "--etcd-keyfile", l.path("apiserver.pem"),
		"--etcd-compaction-interval", compactionInterval.String(),
	})...)
	l.await("kube-apiserver is ready", func() error { return k.api.Ready(l.t.Context()) })
}

func (k *kubernetes) startControllers() {
	k.controllers.start(testprocess.Program(k.life.t, ".build/kubernetes/kube-controller-manager"),
		"--kubeconfig", k.life.path("kubeconfig"), "--secure-port", "0", "--controllers",
		"deployment-controller,replicaset-controller,namespace-controller,garbage-collector-controller,"+
			"serviceaccount-controller")
}

// object has the fields that the test reads, of any kind and of lists.
type object struct {
	Metadata struct {
		Name, UID, ResourceVersion, DeletionTimestamp string
		Generation                                    int64
	}
	Data   map[string]string
	Status struct{ ObservedGeneration, Replicas int64 }
	Items  []object
}

// call sends a request once, and decodes the response into result unless that is nil.
func (k *kubernetes) call(method, path, body string, result any) error {
	return k.api.Call(k.life.t.Context(), method, path, body, result)
}

// create repeats its request until the object exists.
func (k *kubernetes) create(collection, body string) {
	k.life.await("an object is created in "+collection, func() error {
		if err := k.call("POST", collection, body, nil); !errors.Is(err, testkube.ErrConflict) {
			return err
		}
		return nil
	})
}

func deployments(namespace string) string {
	return "/apis/apps/v1/namespaces/" + namespace + "/deployments"
}

const deployment = `{"metadata": {"name": "web"}, "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "web"}},
	"template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web"}]}}}}`

// startWriter increments a counter in a ConfigMap, whose resource version is a revision of cleat.
func (k *kubernetes) startWriter() {
	const body = `{"metadata": {"name": "counter", "resourceVersion": %q}, "data": {"count": "%d"}}`
	l, known := k.life, &k.life.clients.kubernetes
	k.create(configMaps, fmt.Sprintf(body, "", 1))
	observe := func(o object) {
		count, _ := strconv.ParseInt(o.Data["count"], 10, 64) // 0 counts as a loss
		revision, _ := strconv.ParseInt(o.Metadata.ResourceVersion, 10, 64)
		l.violated("writer kube-apiserver", known.observe(count, revision))
	}
	acknowledged := l.expectProgress("writes acknowledged: kube-apiserver")
	l.repeat(time.Second, func(context.Context) {
		l.clients.restoring.RLock()
		defer l.clients.restoring.RUnlock()
		var read, written object
		if l.disrupted("writer kube-apiserver", k.call("GET", configMaps+"/counter", "", &read)) {
			return
		}
		observe(read)
		next := fmt.Sprintf(body, read.Metadata.ResourceVersion, known.last().count+1)
		if !l.disrupted("writer kube-apiserver", k.call("PUT", configMaps+"/counter", next, &written)) {
			observe(written)
			acknowledged()
		}
	})
}

// startChurn replaces a namespace with a Deployment again and again. The controllers create its
// ReplicaSet and its Pods, and delete them with the namespace.
func (k *kubernetes) startChurn() {
	k.life.repeat(15*time.Second, func(context.Context) {
		var existing, created object
		if k.call("GET", namespaces+"?labelSelector=churn", "", &existing) != nil {
			return
		}
		// Errors are expected during faults, and the next step deletes what this one leaves.
		for _, namespace := range existing.Items {
			_ = k.call("DELETE", namespaces+"/"+namespace.Metadata.Name, "", nil)
		}
		const body = `{"metadata": {"generateName": "churn-", "labels": {"churn": ""}}}`
		if len(existing.Items) > 2 || k.call("POST", namespaces, body, &created) != nil {
			return
		}
		if k.call("POST", deployments(created.Metadata.Name), deployment, nil) == nil {
			k.life.count("namespaces with a Deployment", 1)
		}
	})
}

// awaitControllers scales a Deployment, and waits until it has its Pods. That needs the watches of
// the apiserver and of the controllers.
func (k *kubernetes) awaitControllers() {
	path := deployments("default") + "/web"
	var web object
	k.life.await("the Deployment is read", func() error { return k.call("GET", path, "", &web) })
	replicas := web.Status.Replicas%3 + 1
	k.life.await("the Deployment is scaled", func() error {
		return k.call("PATCH", path, fmt.Sprintf(`{"spec": {"replicas": %d}}`, replicas), nil)
	})
	k.life.await("the controllers have scaled the Deployment", func() error {
		err := k.call("GET", path, "", &web)
		done := web.Status.Replicas == replicas && web.Status.ObservedGeneration == web.Metadata.Generation
		return errors.Join(err, require(done, "it is %+v, want %d replicas", web, replicas))
	})
}

// createShop creates the namespace shop, and returns its objects once the controllers have added theirs.
func (k *kubernetes) createShop() (objects map[string]string) {
	k.create(namespaces, `{"metadata": {"name": "shop"}}`)
	k.create(namespaces+"/shop/configmaps", `{"metadata": {"name": "web"}, "data": {"color": "`+rand.Text()+`"}}`)
	k.create(deployments("shop"), deployment)
	k.life.await("the namespace is complete", func() (err error) {
		objects, err = k.shopObjects()
		// These are the ConfigMap, the Deployment, its ReplicaSet, two Pods and the ServiceAccount.
		return errors.Join(err, require(len(objects) == 6, "it has %v", objects))
	})
	return objects
}

// shopObjects returns the UID and the data of each object. A controller that created an object anew
// would give it another UID.
func (k *kubernetes) shopObjects() (map[string]string, error) {
	objects := map[string]string{}
	for _, collection := range []string{
		namespaces + "/shop/configmaps", namespaces + "/shop/pods", namespaces + "/shop/serviceaccounts",
		deployments("shop"), "/apis/apps/v1/namespaces/shop/replicasets",
	} {
		var list object
		if err := k.call("GET", collection, "", &list); err != nil {
			return nil, err
		}
		for _, o := range list.Items {
			objects[collection+"/"+o.Metadata.Name] = fmt.Sprint(o.Metadata.UID, o.Metadata.DeletionTimestamp, o.Data)
		}
	}
	return objects, nil
}

func (k *kubernetes) deleteShop() {
	k.life.await("the namespace is deleted", func() error {
		err := k.call("DELETE", namespaces+"/shop", "", nil)
		return require(errors.Is(err, testkube.ErrNotFound), "it still exists: %v", err)
	})
}
