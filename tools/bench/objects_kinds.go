// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strconv"
	"strings"
	"sync"
)

const (
	podBytes     = 18_700 // on average
	objectBytes  = 3_200  // of smallObject, on average
	applications = 64     // templates of a kind, which differ in their names and settings
)

var (
	podTemplates  = templates("Pod", (*template).pod)
	jobTemplates  = templates("Job", (*template).job)
	leaseTemplate = newTemplate("Lease", 0, (*template).lease)
)

// podObject returns a version of the i-th pod. Versions differ in their status.
//
// Size and compression, six to one, are those of the YAML of Kubernetes' own benchmark pod.
// In protobuf that pod has only 10.1 KB, which compress 3.4 to one.
func podObject(i, version int) []byte {
	return podTemplates()[i/replicas%applications].object(i, version)
}

// smallObject stands for the average object of a large cluster.
func smallObject(i int) []byte { return jobTemplates()[i/replicas%applications].object(i, 0) }

// leaseObject returns a version of the i-th node's lease.
func leaseObject(i, version int) []byte { return leaseTemplate.object(i, version) }

// templates returns a function that makes a template for each application, once.
func templates(kind string, write func(*template) string) func() []*template {
	return sync.OnceValue(func() (all []*template) {
		for seed := range applications {
			all = append(all, newTemplate(kind, seed, write))
		}
		return all
	})
}

// A section is some fields of an object, with the members of managedFields that list them.
type section struct {
	encoded string
	owned   []string
}

func (s *section) add(number int, content, owned string) {
	s.encoded += field(number, content)
	s.owned = append(s.owned, owned)
}

// pod has containers that share their environment and their volumes.
func (t *template) pod() string {
	const containerCount, variableCount, volumeCount = 3, 25, 6
	env := t.env(variableCount)
	volumes, mounts := t.volumes(volumeCount)
	status := t.podStatus()
	var containers section
	for range containerCount {
		name := t.words(2, "-")
		image := "registry.example.com/" + name + ":v1." + t.blank(perOwner, decimalDigits, 3)
		addContainer(&containers, name, image, env, mounts)
		status.encoded += field(8, message(name, field(2, message(t.time(perVersion))), "")+field(6, image)+
			field(7, image+"@sha256:"+t.blank(perOwner, hexDigits, 64))+
			field(8, "containerd://"+t.blank(perVersion, hexDigits, 64))+mounts.encoded)
	}
	spec := volumes.encoded + containers.encoded + field(3, "Always") + field(6, "ClusterFirst") + field(8, t.words(2, "-")) +
		field(10, "node-000"+t.blank(perObject, decimalDigits, 4)) + field(19, "default-scheduler") +
		field(22, message("node.kubernetes.io/not-ready", "Exists", "", "NoExecute")) +
		field(22, message("node.kubernetes.io/unreachable", "Exists", "", "NoExecute")) + field(31, "PreemptLowerPriority")
	metadata := t.metadata(6, ownsBelow("spec", ownsBelow("containers", containers.owned...), ownsBelow("volumes", volumes.owned...),
		owns("dnsPolicy", "enableServiceLinks", "restartPolicy", "schedulerName", "securityContext", "terminationGracePeriodSeconds", "tolerations")))
	return message(metadata+t.managedBy("kubelet", perVersion, ownsBelow("status", status.owned...)), spec, status.encoded)
}

// job has one container. The size of its environment depends on the application.
func (t *template) job() string {
	volumes, mounts := t.volumes(1)
	name := t.words(2, "-")
	var containers section
	addContainer(&containers, name, "registry.example.com/"+name+"@sha256:"+t.blank(perOwner, hexDigits, 64), t.env(3+t.random.IntN(17)), mounts)
	owned := ownsBelow("spec", ownsBelow("containers", containers.owned...), ownsBelow("volumes", volumes.owned...))
	return message(t.metadata(3, owned), volumes.encoded+containers.encoded, field(2, t.time(perObject)))
}

func (t *template) lease() string {
	node := "node-" + t.blank(perObject, decimalDigits, 7)
	metadata := message(node, "", "kube-node-lease", "", t.uid(perObject), "") + field(8, t.time(perObject)) +
		field(13, message("Node", "", node, t.uid(perObject), "v1")) +
		t.managedBy("kubelet", perVersion, ownsBelow("spec", owns("holderIdentity", "leaseDurationSeconds", "renewTime")))
	return message(metadata, message(node)+field(3, t.time(perObject))+field(4, t.time(perVersion)))
}

// metadata is that of an object which a controller has created.
func (t *template) metadata(labelCount int, ownedSpec string) string {
	hash, ownerUID := t.blank(perOwner, nameLetters, 10), t.uid(perOwner)
	owner := t.words(2, "-") + "-" + hash
	var labels section
	labels.add(11, message("pod-template-hash", hash), owns("pod-template-hash"))
	for range labelCount {
		name := "app.kubernetes.io/" + t.words(2, "-")
		labels.add(11, message(name, t.words(2, "-")), owns(name))
	}
	owned := ownsBelow("metadata", owns("generateName"), ownsBelow("labels", labels.owned...), ownsBelow("ownerReferences", ownsItem("uid", ownerUID, owns("uid"))))
	return message(owner+"-"+t.blank(perObject, nameLetters, 5), owner+"-", "namespace-"+t.blank(perOwner, decimalDigits, 4), "", t.uid(perObject), "") +
		field(8, t.time(perObject)) + labels.encoded + field(13, message("ReplicaSet", "", owner, ownerUID, "apps/v1")) +
		t.managedBy("kube-controller-manager", perObject, owned+","+ownedSpec)
}

func (t *template) env(n int) (env section) {
	for i := range n {
		name := strings.ToUpper(t.words(3, "_"))
		switch i % 3 {
		case 0:
			env.add(7, message(name, strconv.Itoa(t.random.IntN(10_000))), ownsItem("name", name, owns("name", "value")))
		case 1:
			env.add(7, message(name, "https://"+t.words(2, ".")+".svc.cluster.local"), ownsItem("name", name, owns("name", "value")))
		case 2:
			env.add(7, message(name, "", field(4, message(message(t.words(2, "-")), t.words(1, "")))),
				ownsItem("name", name, owns("name"), ownsBelow("valueFrom", owns("secretKeyRef"))))
		}
	}
	return env
}

// volumes returns n config maps and the token of the service account.
func (t *template) volumes(n int) (volumes, mounts section) {
	for range n {
		name := t.words(2, "-")
		volumes.add(1, message(name, field(19, message(message(name+"-"+t.blank(perOwner, nameLetters, 10))))),
			ownsItem("name", name, ownsBelow("configMap", owns("defaultMode", "name")), owns("name")))
		mounts.add(9, message(name, "", "/etc/"+name, ""), ownsItem("mountPath", "/etc/"+name, owns("mountPath", "name")))
	}
	token := "kube-api-access-" + t.blank(perObject, nameLetters, 5)
	volumes.encoded += field(1, message(token, field(26, message("token", message("kube-root-ca.crt", "ca.crt"), message("v1", "metadata.namespace")))))
	mounts.encoded += field(9, message(token, "", "/var/run/secrets/kubernetes.io/serviceaccount", ""))
	return volumes, mounts
}

func addContainer(containers *section, name, image string, env, mounts section) {
	requests := field(2, message("cpu", message("250m"))) + field(2, message("memory", message("512Mi")))
	containers.add(2,
		message(name, image)+env.encoded+field(8, requests)+mounts.encoded+field(13, "/dev/termination-log")+field(14, "IfNotPresent")+field(20, "File"),
		ownsItem("name", name, ownsBelow("env", env.owned...), owns("image", "imagePullPolicy", "name"),
			ownsBelow("resources", ownsBelow("requests", owns("cpu", "memory"))),
			owns("terminationMessagePath", "terminationMessagePolicy"), ownsBelow("volumeMounts", mounts.owned...)))
}

// podStatus leaves out the statuses of the containers.
func (t *template) podStatus() section {
	var conditions section
	for _, name := range []string{"PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"} {
		conditions.add(2, message(name, "True", "", t.time(perVersion), "", ""),
			ownsItem("type", name, owns("lastProbeTime", "lastTransitionTime", "observedGeneration", "status", "type")))
	}
	host, pod := t.ip(), t.ip()
	return section{
		encoded: message("Running") + conditions.encoded + field(5, host) + field(6, pod) + field(7, t.time(perObject)) +
			field(9, "Burstable") + field(12, message(pod)) + field(16, message(host)),
		owned: []string{ownsBelow("conditions", conditions.owned...), owns("containerStatuses", "hostIP", "hostIPs", "phase", "podIP", "startTime"),
			ownsBelow("podIPs", ownsItem("ip", pod, owns("ip")))},
	}
}
