// SPDX-License-Identifier: Apache-2.0

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/yaml"
)

const (
	bucketEndpoint = "http://" + nodeIP + ":9000"
	passphrase     = "it protects nothing else"
	encrypted      = "settings.continuous-backup-every=1s,settings.backup-recipients=" + testRecipient
)

// restoration is a release with the helm commands of the manual.
type restoration struct {
	*release
	stop, restore, start []string
}

func newRestoration(t *testing.T) restoration {
	t.Helper()
	var steps [][]string
	for _, line := range fromManual(t, "operate/restore-helm.md", `helm (upgrade (?:.*\\\n)?.*)`, 3) {
		steps = append(steps, strings.Fields(strings.NewReplacer(`\`, "", "packaging/kubernetes/cleat", chart).Replace(line)))
	}
	return restoration{newRelease(t), steps[0], steps[1], steps[2]}
}

// The release and all its volumes are lost. The first attempt to restore is evicted.
func TestPods_RestoreALostReleaseFromABucket(t *testing.T) {
	if !isolate(t) {
		return
	}
	r := newRestoration(t)
	minio := r.startBucket()
	const access, target = "backupSecret=cleat-backup,settings.backup-s3-endpoint=" + bucketEndpoint, "settings.continuous-backup-to=s3://backups/cleat," + encrypted
	r.helm("install", "--set", access+","+target)
	r.awaitReady(3)
	r.exportSecrets()
	client := r.connect("cleat-0", "cleat-1", "cleat-2")
	r.put("kept", "s3://backups/cleat")
	helm(t, r.dir, "uninstall", "cleat")
	r.awaitNoMembers()
	r.deleteVolumes(0, 1, 2)

	r.refuses(slices.Concat([]string{"install", "cleat", chart, "--set", "replicas=0"}, r.restore[len(r.restore)-2:]), "there is no volume data-cleat-0")
	r.helm("install", "--set", access)
	r.awaitReady(3)
	r.stopMembers()
	_ = minio.Process.Signal(syscall.SIGSTOP) // so that the restore waits
	evicted := make(chan error)
	go func() {
		_, err := tryHelm(t, r.dir, r.restore...)
		evicted <- err
	}()
	if err := r.api.client.CoreV1().Pods(metav1.NamespaceDefault).Delete(t.Context(), r.awaitRestorePod(corev1.PodRunning).Name, metav1.DeleteOptions{}); err != nil {
		t.Error(err)
	}
	if err := <-evicted; err == nil {
		t.Error("helm does not report the eviction")
	}
	_ = minio.Process.Signal(syscall.SIGCONT)
	r.refuses(r.start, "has not succeeded")
	r.do(r.restore)
	r.expectLog(corev1.PodSucceeded, "The CA is kept")
	r.deleteVolumes(1, 2)
	r.do(r.start, "--set", target)
	r.expectOneCluster("kept")
	eventually(t, "a client of the lost cluster reads", func(ctx context.Context) error {
		_, err := client.Get(ctx, "value")
		return err
	})

	// The plain Job, with the edits that the manual asks for. The bucket has two histories now.
	r.put("again", "s3://backups/cleat")
	r.deleteJob()
	r.stopMembers()
	var job batchv1.Job
	if err := yaml.UnmarshalStrict(readFile(t, restoreJob), &job); err != nil {
		t.Fatal(err)
	}
	c := &job.Spec.Template.Spec.Containers[0]
	c.Image, c.Env = r.image, append(c.Env, corev1.EnvVar{Name: "CLEATD_BACKUP_S3_ENDPOINT", Value: bucketEndpoint})
	if _, err := r.api.client.BatchV1().Jobs(metav1.NamespaceDefault).Create(t.Context(), &job, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	r.expectLog(corev1.PodSucceeded, "The CA is kept")
	r.kubectl("wait", "--for=condition=complete", "job/cleat-restore", "--timeout", timeout.String())
	r.deleteVolumes(1, 2)
	r.do(r.start)
	r.expectOneCluster("again")
}

// The administrator tries each step too early.
func TestPods_RestoreOnceFromADirectory(t *testing.T) {
	if !isolate(t) {
		return
	}
	const directory = "/var/backups/cleat"
	r := newRestoration(t)
	claim := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Name: "backups"}}
	claim.Spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteMany}
	claim.Spec.Resources.Requests = corev1.ResourceList{corev1.ResourceStorage: resource.MustParse("1Gi")}
	if _, err := r.api.client.CoreV1().PersistentVolumeClaims(metav1.NamespaceDefault).Create(t.Context(), claim, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	r.helm("install", "--set", "backupClaim=backups,settings.continuous-backup-to="+directory+","+encrypted)
	r.awaitReady(3)
	r.exportSecrets()
	good := strconv.FormatInt(r.put("good", directory), 10)
	r.put("bad", directory)
	r.mustCtl("cleat-0", testIdentity, "undo", "value", "--to", good, "--from", directory, "--identity", "-", "--yes")
	r.expectOneCluster("good")
	r.put("bad", directory)

	r.restore = append(r.restore, "--set", "restore.from="+directory+",restore.at="+good)
	r.refuses(r.restore, "restore needs replicas=0")
	r.refuses(r.restore, "members still run", "--set", "replicas=0")
	r.stopMembers()
	r.refuses(r.restore, "cleat-restore", "--set", "restore.identitySecret=")
	r.expectLog(corev1.PodFailed, "--identity")
	r.refuses(r.start, "has not succeeded")
	r.deleteJob()
	r.do(r.start)
	r.expectOneCluster("bad")

	r.stopMembers()
	r.do(r.restore)
	r.expectLog(corev1.PodSucceeded, "revision "+good)
	r.refuses(r.stop, "runs or has succeeded")
	r.refuses(r.stop, "restore needs replicas=0", "--set", "replicas=3")
	r.refuses(r.start, "delete pvc data-cleat-1 data-cleat-2")
	r.deleteJob()
	r.refuses(r.start, "delete pvc data-cleat-1 data-cleat-2")
	r.deleteVolumes(1, 2)
	r.do(r.start)
	r.expectOneCluster("good")

	r.put("later", directory)
	helm(t, r.dir, "rollback", "cleat") // to the revision that has restored
	r.awaitNoMembers()
	r.do(r.start)
	r.expectOneCluster("later")
	r.follow("start/helm.md", "Replace a lost volume", 3)
	r.expectOneCluster("later")
}

func (r restoration) do(step []string, more ...string) {
	r.t.Helper()
	helm(r.t, r.dir, slices.Concat(step, more)...)
}

func (r restoration) refuses(step []string, reason string, more ...string) {
	r.t.Helper()
	if _, err := tryHelm(r.t, r.dir, slices.Concat(step, more)...); err == nil || !strings.Contains(err.Error(), reason) {
		r.t.Fatalf("helm %s: %v, want %q", slices.Concat(step, more), err, reason)
	}
}

// startBucket starts MinIO with the bucket backups, and creates the Secret with its keys.
func (r restoration) startBucket() *process {
	r.t.Helper()
	const id, key = "cleat", "only-for-this-test"
	data := filepath.Join(r.dir, "minio")
	if err := os.MkdirAll(filepath.Join(data, "backups"), 0o700); err != nil {
		r.t.Fatal(err)
	}
	r.createSecret("cleat-backup", map[string]string{"AWS_ACCESS_KEY_ID": id, "AWS_SECRET_ACCESS_KEY": key})
	return start(r.t, filepath.Join(r.dir, "minio.log"), "env", "MINIO_ROOT_USER="+id, "MINIO_ROOT_PASSWORD="+key, "MINIO_BROWSER=off", "MINIO_UPDATE=off", "HOME="+r.dir,
		program(r.t, ".build/minio/minio", "minio"), "server", data, "--address", strings.TrimPrefix(bucketEndpoint, "http://"))
}

// exportSecrets creates the Secret of a restore.
func (r restoration) exportSecrets() {
	r.t.Helper()
	export := fromManual(r.t, "start/helm.md", `cleatctl (ca key export .*) <passphrase.txt >cluster-key.age`, 1)[0]
	key := r.mustCtl("cleat-0", passphrase, strings.Fields(export)...)
	r.createSecret("cleat-restore", map[string]string{"identity.txt": testIdentity, "cluster-key.age": key, "passphrase.txt": passphrase})
}

func (r restoration) createSecret(name string, data map[string]string) {
	r.t.Helper()
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: name}, StringData: data}
	if _, err := r.api.client.CoreV1().Secrets(metav1.NamespaceDefault).Create(r.t.Context(), secret, metav1.CreateOptions{}); err != nil {
		r.t.Fatal(err)
	}
}

func (r restoration) mustCtl(name, input string, args ...string) string {
	r.t.Helper()
	out, err := r.ctl(r.t.Context(), name, input, args...)
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// put writes the key "value", waits until the backup has it, and returns its revision.
func (r restoration) put(value, backup string) (revision int64) {
	r.t.Helper()
	client := r.connect("cleat-0")
	eventually(r.t, "a put succeeds", func(ctx context.Context) error {
		reply, err := client.Put(ctx, "value", value)
		if err == nil {
			revision = reply.Header.Revision
		}
		return err
	})
	eventually(r.t, "the backup has "+value, func(ctx context.Context) error {
		_, err := r.ctl(ctx, "cleat-0", testIdentity, "undo", "value", "--to", fmt.Sprint(revision), "--from", backup, "--identity", "-", "--dry-run")
		return err
	})
	return revision
}

func (r restoration) stopMembers() {
	r.t.Helper()
	r.do(r.stop)
	r.awaitNoMembers()
	r.awaitReady(0)
}

func (r restoration) awaitNoMembers() {
	r.t.Helper()
	r.awaitNoPods("cleat")
}

func (r restoration) awaitNoPods(name string) {
	r.t.Helper()
	eventually(r.t, "the pods of "+name+" are gone", func(ctx context.Context) error {
		list, err := r.api.client.CoreV1().Pods(metav1.NamespaceDefault).List(ctx, metav1.ListOptions{LabelSelector: "app.kubernetes.io/name=" + name})
		if err == nil && len(list.Items) > 0 {
			err = errors.New(list.Items[0].Name + " still exists")
		}
		return err
	})
}

func (r restoration) deleteVolumes(ordinals ...int) {
	r.t.Helper()
	for _, ordinal := range ordinals {
		r.kubectl("delete", "pvc", fmt.Sprint("data-cleat-", ordinal))
	}
}

func (r restoration) deleteJob() {
	r.t.Helper()
	r.kubectl("delete", "job/cleat-restore")
	r.awaitNoPods("cleat-restore")
}

// awaitRestorePod waits until the Job has one pod, in that phase.
func (r restoration) awaitRestorePod(phase corev1.PodPhase) (pod *corev1.Pod) {
	r.t.Helper()
	eventually(r.t, fmt.Sprint("the restore's pod is in the phase ", phase), func(ctx context.Context) error {
		list, err := r.api.client.CoreV1().Pods(metav1.NamespaceDefault).List(ctx, metav1.ListOptions{LabelSelector: "job-name=cleat-restore"})
		if err != nil || len(list.Items) != 1 {
			return fmt.Errorf("%d pods: %v", len(list.Items), err)
		}
		pod = &list.Items[0]
		switch pod.Status.Phase {
		case phase:
			return nil
		case corev1.PodFailed:
			return fmt.Errorf("%w: %s", errExited, r.kubectl("logs", pod.Name))
		}
		return errors.New(string(pod.Status.Phase))
	})
	return pod
}

func (r restoration) expectLog(phase corev1.PodPhase, want string) {
	r.t.Helper()
	log := r.kubectl("logs", r.awaitRestorePod(phase).Name)
	r.t.Log(log)
	if !strings.Contains(log, want) {
		r.t.Errorf("the log of the restore lacks %q", want)
	}
}

// expectOneCluster checks that three pods serve the value, and have the same cluster ID.
func (r restoration) expectOneCluster(value string) {
	r.t.Helper()
	r.awaitReady(3)
	clusters := map[uint64]bool{}
	for _, name := range []string{"cleat-0", "cleat-1", "cleat-2"} {
		var reply *clientv3.GetResponse
		eventually(r.t, name+" accepts the certificate in the Secret", func(ctx context.Context) (err error) {
			ctx, cancel := context.WithTimeout(ctx, refusalTime)
			defer cancel()
			reply, err = r.connect(name).Get(ctx, "value")
			return err
		})
		clusters[reply.Header.ClusterId] = true
		if len(reply.Kvs) != 1 || string(reply.Kvs[0].Value) != value {
			r.t.Fatalf("%s has %v, want %q", name, reply.Kvs, value)
		}
	}
	if len(clusters) != 1 {
		r.t.Fatalf("the pods are in the clusters %v", clusters)
	}
}
