// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
)

// kubernetesStats tell what the control plane of a large Kubernetes cluster costs its
// store. CPU, memory and disk are sums over the members.
type kubernetesStats struct {
	Contender  string  `json:"contender"`
	Nodes      int     `json:"nodes"`
	Pods       int     `json:"pods"`
	Watches    int     `json:"watches"`
	Rate       float64 `json:"updates_per_s"`
	P50        float64 `json:"update_p50_ms"` // from when it was due
	P99        float64 `json:"update_p99_ms"`
	Max        float64 `json:"update_longest_ms"`
	EventP50   float64 `json:"event_p50_ms"` // from when the update was due to the event at an apiserver
	EventP99   float64 `json:"event_p99_ms"`
	ReadP50    float64 `json:"consistent_read_p50_ms"`
	ReadP99    float64 `json:"consistent_read_p99_ms"`
	Cores      float64 `json:"server_cores"`
	Anonymous  float64 `json:"rss_anonymous_bytes"`
	WorkingSet float64 `json:"working_set_bytes"`
	FileBacked float64 `json:"rss_file_backed_bytes"`
	Disk       float64 `json:"disk_bytes"`
	List       float64 `json:"list_all_pods_s"` // beside the updates
	MaxList    float64 `json:"update_longest_ms_during_list"`
	MaxClean   float64 `json:"update_longest_ms_after_compaction"`
	OtherCPU   float64 `json:"cpu_share_of_others"`
}

func (k kubernetesStats) noise() float64    { return k.OtherCPU }
func (k kubernetesStats) contender() string { return k.Contender }

const (
	kubernetesWorkload = "control plane"
	kubernetesMembers  = 3
	apiservers         = 3
	publishedNodes     = 5_000 // the most that Kubernetes supports
	podsPerNode        = 15
	renewInterval      = 10 * time.Second // of a kubelet's lease
	podInterval        = 10               // renewals of a node between two changes of its pods
	readInterval       = time.Second      // of consistent reads; an assumption, since it depends on the controllers
	overloadTimeout    = 10 * time.Minute // an overloaded store never finishes the list of all pods

	// Sizes of objects in the form that the apiserver stores.
	leaseBytes, eventBytes, nodeBytes = 350, 800, 6000
)

// resources are key prefixes. An apiserver has one connection per resource. The
// first have the objects of this workload.
var resources = []string{
	"leases", "pods", "events", "minions", "configmaps",
	"apiregistration.k8s.io/apiservices", "clusterrolebindings", "clusterroles", "controllerrevisions", "cronjobs",
	"csidrivers", "csinodes", "daemonsets", "deployments", "endpointslices", "horizontalpodautoscalers", "ingress", "jobs",
	"limitranges", "mutatingwebhookconfigurations", "namespaces", "networkpolicies", "persistentvolumeclaims", "persistentvolumes",
	"poddisruptionbudgets", "podtemplates", "priorityclasses", "replicasets", "resourcequotas", "rolebindings", "roles", "secrets",
	"serviceaccounts", "services/endpoints", "services/specs", "statefulsets", "storageclasses", "validatingwebhookconfigurations",
	"volumeattachments", "apiextensions.k8s.io/customresourcedefinitions",
}

// readResources get consistent reads at each apiserver.
var readResources = []string{"pods", "minions", "configmaps"}

func prefixOf(resource string) string { return "/registry/" + resource + "/" }

func leaseKey(i int) string { return fmt.Sprintf("%skube-node-lease/node-%07d", prefixOf("leases"), i) }
func podKey(i int) string {
	return fmt.Sprintf("%snamespace-%04d/pod-%08d", prefixOf("pods"), i/1000, i)
}
func nodeKey(i int) string { return fmt.Sprintf("%snode-%07d", prefixOf("minions"), i) }
func configMapKey(i int) string {
	return fmt.Sprintf("%snamespace-%07d/root-ca", prefixOf("configmaps"), i)
}

// kubernetes measures the requests that reach the store when all nodes of a large
// cluster are healthy: renewed leases, changed pods and events.
func (b bench) kubernetes(ctx context.Context, report *report) (err error) {
	report.Kubernetes, err = measureRounds(b, kubernetesWorkload, b.rounds, func(c contender) (kubernetesStats, error) {
		return b.measureKubernetes(ctx, c)
	})
	return err
}

func (b bench) measureKubernetes(ctx context.Context, c contender) (k kubernetesStats, err error) {
	all, err := startCluster(ctx, c, b.root, kubernetesMembers)
	if err != nil {
		return k, err
	}
	defer all.close()
	s, err := newSession(ctx, b.settings, all, apiservers*len(resources))
	if err != nil {
		return k, err
	}
	defer s.close()
	p, err := s.newControlPlane(ctx, b.nodes)
	if err != nil {
		return k, fmt.Errorf("load: %w", err)
	}
	within, stop := context.WithTimeout(ctx, b.window+overloadTimeout)
	defer stop()
	running, within := errgroup.WithContext(within)
	running.Go(func() error { return p.run(within) })
	k, err = p.measure(within, b.window)
	if err != nil {
		if errors.Is(context.Cause(within), context.DeadlineExceeded) {
			err = fmt.Errorf("overloaded for %v; use fewer -nodes: %w", overloadTimeout, err)
		}
		stop()
		return k, errors.Join(err, running.Wait())
	}
	stop()
	k.Contender, k.Nodes, k.Pods, k.Watches = c.name, b.nodes, b.nodes*podsPerNode, len(p.caches)
	return k, running.Wait()
}

// measure takes the figures of the steady load, then of the compaction of its history,
// then of an apiserver that starts and lists all pods.
func (p *controlPlane) measure(ctx context.Context, window time.Duration) (k kubernetesStats, err error) {
	if err := waitUntil(ctx, time.Now().Add(renewInterval)); err != nil { // each node has renewed once
		return k, err
	}
	p.updates.take()
	p.events.take()
	p.reads.take()
	var compactAt int64
	used, err := p.meterWhile(func() (err error) {
		compactAt, err = p.cycle(ctx, window)
		return err
	})
	if err != nil {
		return k, err
	}
	updates, events := measurement{usage: used, latencies: p.updates.take()}, measurement{usage: used, latencies: p.events.take()}
	steady, delivered := updates.stats(), events.stats()
	k.Rate, k.P50, k.P99, k.Max = steady.Throughput, steady.P50, steady.P99, updates.maxLatency()
	k.EventP50, k.EventP99 = delivered.P50, delivered.P99
	reads := measurement{usage: used, latencies: p.reads.take()}.stats()
	k.ReadP50, k.ReadP99 = reads.P50, reads.P99
	k.Anonymous, k.WorkingSet, k.FileBacked = steady.Anonymous, steady.WorkingSet, steady.FileBacked
	for _, m := range p.cluster {
		disk, err := diskUsage(m.dataDir())
		if err != nil {
			return k, err
		}
		k.Disk += float64(disk)
	}
	compacted, err := p.meterWhile(func() (err error) {
		if err := repeat(ctx, func() error {
			_, err := p.clients[0].Compact(ctx, compactAt)
			return err
		}); err != nil && !errors.Is(err, rpctypes.ErrCompacted) { // by an attempt before
			return fmt.Errorf("compact: %w", err)
		}
		k.MaxClean, err = p.longestUpdate(ctx)
		return err
	})
	if err != nil {
		return k, err
	}
	k.Cores, k.OtherCPU = (used.cpu+compacted.cpu).Seconds()/(used.elapsed+compacted.elapsed).Seconds(), used.otherCPU
	start := time.Now()
	if _, err := p.list(ctx, "pods"); err != nil {
		return k, fmt.Errorf("list all pods: %w", err)
	}
	k.List = time.Since(start).Seconds()
	k.MaxList, err = p.longestUpdate(ctx)
	return k, err
}

// longestUpdate waits until all nodes have renewed again, and returns the highest
// latency since the last measurement.
func (p *controlPlane) longestUpdate(ctx context.Context) (float64, error) {
	err := waitUntil(ctx, time.Now().Add(renewInterval))
	return measurement{latencies: p.updates.take()}.maxLatency(), err
}

func (r *report) kubernetesTable() table {
	if len(r.Kubernetes) == 0 {
		return table{}
	}
	first := r.Kubernetes[0]
	note := fmt.Sprintf("The requests of %d apiservers to a store of %d members. %s nodes renew their leases every %.0f s; each changes one of its pods, and adds an event, with every %dth renewal. "+
		"%s pods of %.1f KB exist. Each apiserver watches %d prefixes, lists their keys every minute, and serves %d consistent reads a second, for which it requests progress notifications. "+
		"In the window, each lists all objects once with RangeStream; a compaction follows, and counts for CPU. Latency counts from when an update was due. CPU, memory and disk are sums over the members.",
		apiservers, kubernetesMembers, formatCount(float64(first.Nodes)), renewInterval.Seconds(), podInterval,
		formatCount(float64(first.Pods)), podBytes/1e3, len(resources)-1, len(readResources))
	return sideBySide("Control plane of Kubernetes", note, r.Kubernetes, []row[kubernetesStats]{
		{"updates a second", "", 0, func(k kubernetesStats) float64 { return k.Rate }},
		{"update, p50", " ms", 1, func(k kubernetesStats) float64 { return k.P50 }},
		{"update, p99", " ms", 1, func(k kubernetesStats) float64 { return k.P99 }},
		{"longest update", " ms", 0, func(k kubernetesStats) float64 { return k.Max }},
		{"event at an apiserver, p50", " ms", 1, func(k kubernetesStats) float64 { return k.EventP50 }},
		{"event at an apiserver, p99", " ms", 1, func(k kubernetesStats) float64 { return k.EventP99 }},
		{"consistent read, p50", " ms", 1, func(k kubernetesStats) float64 { return k.ReadP50 }},
		{"consistent read, p99", " ms", 1, func(k kubernetesStats) float64 { return k.ReadP99 }},
		{"CPU, cores", "", 2, func(k kubernetesStats) float64 { return k.Cores }},
		{"anonymous memory", " MB", 0, func(k kubernetesStats) float64 { return k.Anonymous / 1e6 }},
		{"working set", " MB", 0, func(k kubernetesStats) float64 { return k.WorkingSet / 1e6 }},
		{"file-backed memory", " MB", 0, func(k kubernetesStats) float64 { return k.FileBacked / 1e6 }},
		{"disk", " MB", 0, func(k kubernetesStats) float64 { return k.Disk / 1e6 }},
		{"a starting apiserver lists all pods", " s", 1, func(k kubernetesStats) float64 { return k.List }},
		{"longest update meanwhile", " ms", 0, func(k kubernetesStats) float64 { return k.MaxList }},
		{"longest update after a compaction", " ms", 0, func(k kubernetesStats) float64 { return k.MaxClean }},
	})
}

// list reads all objects of a resource in one stream, as an apiserver does at its
// start, and returns their revisions.
func (p *controlPlane) list(ctx context.Context, resource string, options ...clientv3.OpOption) (revisions []int64, err error) {
	err = repeat(ctx, func() (err error) {
		revisions, err = p.listOnce(ctx, resource, options...)
		return err
	})
	return revisions, err
}

func (p *controlPlane) listOnce(ctx context.Context, resource string, options ...clientv3.OpOption) (revisions []int64, err error) {
	stream, err := p.clients[0].GetStream(ctx, prefixOf(resource), append(options, clientv3.WithPrefix())...)
	if err != nil {
		return nil, err
	}
	for part := range stream {
		if err := part.Err(); err != nil {
			return nil, err
		}
		for _, pair := range part.RangeResponse.Kvs {
			revisions = append(revisions, pair.ModRevision)
		}
	}
	return revisions, nil
}

func (p *controlPlane) revision(ctx context.Context) (int64, error) {
	var r *clientv3.GetResponse
	err := repeat(ctx, func() (err error) {
		r, err = p.clients[0].Get(ctx, "compact_rev_key")
		return err
	})
	if err != nil {
		return 0, err
	}
	return r.Header.Revision, nil
}

func eventKey(node int, at time.Time) string {
	return prefixOf("events") + "default/node-" + strconv.Itoa(node) + "." + strconv.FormatInt(at.UnixNano(), 16)
}
