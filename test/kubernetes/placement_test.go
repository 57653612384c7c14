// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// The real scheduler places the pods on nodes that are only objects: a1 to c3, in the zones
// a, b and c.
func TestChart_PlacesMembers(t *testing.T) {
	c := startCluster(t)
	a := startAPIServer(t, c.dir, c.store(c.issueCertificate(t)), "--disable-admission-plugins", "TaintNodesByCondition")
	a.startControllers(t, "statefulset-controller,persistentvolume-binder-controller")
	a.startScheduler(t)
	for _, name := range strings.Fields("a1 a2 a3 b1 b2 b3 c1 c2 c3") {
		node := &corev1.Node{Name: name, Labels: map[string]string{corev1.LabelHostname: name, corev1.LabelTopologyZone: name[:1]}}
		node.Status.Allocatable = corev1.ResourceList{"cpu": resource.MustParse("64"), "memory": resource.MustParse("256Gi"), "pods": resource.MustParse("110")}
		if name == "c3" {
			node.Spec.Taints = []corev1.Taint{{Key: "reserved", Effect: corev1.TaintEffectNoSchedule}}
		}
		if _, err := a.client.CoreV1().Nodes().Create(t.Context(), node, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
	}

	for i := range 10 { // by chance, one release in three would be spread
		nodes := a.place(t, fmt.Sprint("free", i), []string{"a", "b", "c"})
		if nodes[0][0] != 'a' || nodes[1][0] != 'b' || nodes[2][0] != 'c' {
			t.Errorf("the members are on %s, want one in each zone", nodes)
		}
	}
	if nodes := a.place(t, "zonal", []string{"a"}); !slices.Equal(nodes, []string{"a1", "a2", "a3"}) {
		t.Errorf("with all volumes in one zone, the members are on %s", nodes)
	}
	nodes := a.place(t, "crowded", []string{"c"}, "--set", `nodeSelector.topology\.kubernetes\.io/zone=c`)
	if !slices.Equal(slices.Compact(nodes), []string{"c1", "c2"}) {
		t.Errorf("with two nodes and a tainted one, the members are on %s", nodes)
	}
}

// place installs a release whose volumes can be in those zones, and returns the sorted nodes
// of its three pods.
func (a *apiserver) place(t *testing.T, release string, zones []string, more ...string) (nodes []string) {
	t.Helper()
	for range 3 {
		a.createVolume(t, release, corev1.LabelTopologyZone, zones...)
	}
	helm(t, a.dir, append([]string{"install", release, chart, "--set", "storage.className=" + release}, more...)...)
	eventually(t, "the pods of "+release+" have nodes", func(ctx context.Context) error {
		nodes = nil
		for i := range 3 {
			pod, err := a.client.CoreV1().Pods(metav1.NamespaceDefault).Get(ctx, fmt.Sprintf("%s-%d", release, i), metav1.GetOptions{})
			if err != nil {
				return err
			}
			if pod.Spec.NodeName == "" {
				return fmt.Errorf("%s: %+v", pod.Name, pod.Status.Conditions)
			}
			nodes = append(nodes, pod.Spec.NodeName)
		}
		return nil
	})
	slices.Sort(nodes)
	return nodes
}

// createVolume creates a local volume for the nodes whose label has one of the values. If its
// storage class is new, that becomes the default.
func (a *apiserver) createVolume(t *testing.T, class, label string, values ...string) {
	t.Helper()
	_, err := a.client.StorageV1().StorageClasses().Create(t.Context(), &storagev1.StorageClass{
		Name: class, Annotations: map[string]string{"storageclass.kubernetes.io/is-default-class": "true"},
		Provisioner: "kubernetes.io/no-provisioner", VolumeBindingMode: new(storagev1.VolumeBindingWaitForFirstConsumer), AllowVolumeExpansion: new(true),
	}, metav1.CreateOptions{})
	if err != nil && !apierrors.IsAlreadyExists(err) {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp(a.dir, "volume") // not t.TempDir, whose removal fails while a pod writes
	if err != nil {
		t.Fatal(err)
	}
	nodes := corev1.NodeSelectorTerm{MatchExpressions: []corev1.NodeSelectorRequirement{{Key: label, Operator: corev1.NodeSelectorOpIn, Values: values}}}
	volume := &corev1.PersistentVolume{GenerateName: class + "-", Spec: corev1.PersistentVolumeSpec{
		StorageClassName: class,
		Capacity:         corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("16Gi")},
		AccessModes:      []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce, corev1.ReadWriteMany},
		NodeAffinity:     &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{nodes}}},
		Local:            &corev1.LocalVolumeSource{Path: dir},
	}}
	if _, err := a.client.CoreV1().PersistentVolumes().Create(t.Context(), volume, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
}
