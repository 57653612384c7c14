// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	certificates "k8s.io/api/certificates/v1"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/diff"
	"sigs.k8s.io/randfill"
)

const (
	bin        = "../../../bin/"
	schemaFile = "../../../ctl/kube/schema.txt"
)

func TestSchemaIsCurrent(t *testing.T) {
	text, err := generate()
	check(t, err)
	if text != string(read(t, schemaFile)) {
		t.Error("run go generate ./schema")
	}
}

// sample is one object as Kubernetes encodes it.
type sample struct{ protobuf, json []byte }

// k8s.io/api has a fixture of each kind, with every field set.
func TestDecode_EveryKind(t *testing.T) {
	api, err := download("k8s.io/api")
	check(t, err)
	samples := map[string]sample{}
	for line := range strings.Lines(string(read(t, schemaFile))) {
		words := strings.Fields(line)
		if line[0] == '\t' || len(words) != 3 {
			continue
		}
		if words[1] == "v1" {
			words[1] = "core/v1"
		}
		name := strings.ReplaceAll(words[1], "/", ".") + "." + words[2]
		file := filepath.Join(api.Dir, "testdata/HEAD", name)
		samples[name] = sample{read(t, file+".pb"), read(t, file+".json")}
	}
	compare(t, samples)
}

// Random objects add what the fixtures lack: zero values, negative numbers and longer lists.
func TestDecode_RandomObjects(t *testing.T) {
	scheme, groups := runtime.NewScheme(), runtime.SchemeBuilder{core.AddToScheme, apps.AddToScheme, batch.AddToScheme, certificates.AddToScheme}
	check(t, groups.AddToScheme(scheme))
	codec, samples := protobuf.NewSerializer(scheme, scheme), map[string]sample{}
	for kind, typ := range scheme.AllKnownTypes() {
		if _, ok := typ.FieldByName("ObjectMeta"); !ok {
			continue
		}
		for seed := range int64(20) {
			object := reflect.New(typ).Interface().(runtime.Object)
			filler(seed).Fill(object)
			object.GetObjectKind().SetGroupVersionKind(kind)
			stored, err := runtime.Encode(codec, object)
			check(t, err)
			object, err = runtime.Decode(codec, stored)
			check(t, err)
			text, err := json.Marshal(object)
			check(t, err)
			samples[fmt.Sprint(kind.Kind, "/", seed)] = sample{stored, text}
		}
	}
	compare(t, samples)
}

func filler(seed int64) *randfill.Filler {
	return randfill.NewWithSeed(seed).NilChance(0.3).NumElements(0, 2).Funcs(
		func(n *int32, c randfill.Continue) { *n = c.Int31n(3) - 1 },
		func(q *resource.Quantity, c randfill.Continue) { q.SetMilli(c.Int63n(5000)) },
		func(f *meta.FieldsV1, _ randfill.Continue) { _ = f.UnmarshalJSON([]byte(`{"f:a":{}}`)) }, // it only copies
		func(r *runtime.RawExtension, _ randfill.Continue) { r.Raw = []byte(`{"a":[1]}`) },
	)
}

func compare(t *testing.T, samples map[string]sample) {
	t.Helper()
	socket := startMember(t)
	client := http.Client{Transport: &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", socket) },
	}}
	for key, s := range samples {
		body, err := json.Marshal(map[string][]byte{"key": []byte(key), "value": s.protobuf})
		check(t, err)
		response, err := client.Post("http://localhost/v3/kv/put", "application/json", bytes.NewReader(body))
		check(t, err)
		check(t, response.Body.Close())
	}
	out, err := exec.Command(bin+"cleatctl", "--socket", socket, "get", "", "--prefix", "--decode", "-w", "json").Output()
	check(t, err)
	var response struct {
		Kvs []struct {
			Key     []byte
			Decoded json.RawMessage
			Note    string
		}
	}
	check(t, json.Unmarshal(out, &response))
	if len(response.Kvs) != len(samples) || len(samples) < 100 {
		t.Fatalf("got %d of %d objects", len(response.Kvs), len(samples))
	}
	for _, record := range response.Kvs {
		got, want := normalize(t, record.Decoded), normalize(t, samples[string(record.Key)].json)
		if record.Note != "" || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %s\n%s", record.Key, record.Note, diff.Diff(want, got))
		}
	}
	t.Logf("compared %d objects", len(samples))
}

func normalize(t *testing.T, text []byte) (value any) {
	t.Helper()
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	check(t, decoder.Decode(&value))
	deleteNulls(value)
	return value
}

// deleteNulls hides the one intended difference: Kubernetes writes null for some fields that
// are not stored, and cleatctl omits them.
func deleteNulls(value any) {
	switch v := value.(type) {
	case map[string]any:
		maps.DeleteFunc(v, func(_ string, inner any) bool { deleteNulls(inner); return inner == nil })
	case []any:
		for _, inner := range v {
			deleteNulls(inner)
		}
	}
}

func startMember(t *testing.T) (socket string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "cleat") // t.TempDir can be too long for a socket
	check(t, err)
	t.Cleanup(func() { check(t, os.RemoveAll(dir)) })
	socket = filepath.Join(dir, "s")
	cleatd := exec.CommandContext(t.Context(), bin+"cleatd", "--init-if-empty", "--data-dir", filepath.Join(dir, "data"), "--socket", socket, "--listen-client", "127.0.0.1:0")
	cleatd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	log, err := cleatd.StderrPipe()
	check(t, err)
	check(t, cleatd.Start())
	t.Cleanup(func() { _ = cleatd.Wait() }) // the context has killed it
	var logged strings.Builder
	for lines := bufio.NewScanner(io.TeeReader(log, &logged)); lines.Scan(); {
		if strings.Contains(lines.Text(), "msg=ready") {
			return socket
		}
	}
	t.Fatalf("cleatd has exited:\n%s", &logged)
	return ""
}

func read(t *testing.T, file string) []byte {
	t.Helper()
	content, err := os.ReadFile(file)
	check(t, err)
	return content
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
