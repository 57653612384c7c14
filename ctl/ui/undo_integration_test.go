// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ui

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/cleattest"
)

// observed calls a function before each read, and another before each transaction.
type observed struct {
	clientv3.KV
	get, txn func(context.Context)
}

func (o *observed) Get(ctx context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	o.get(ctx)
	return o.KV.Get(ctx, key, options...)
}

func (o *observed) Txn(ctx context.Context) clientv3.Txn {
	o.txn(ctx)
	return o.KV.Txn(ctx)
}

// compareAdded adds more keys than one transaction deletes, and returns the request that undoes that.
func compareAdded(t *testing.T) (kv *observed, page map[string]method, request []byte) {
	t.Helper()
	client := cleattest.Start(t)
	for i := range 130 {
		if _, err := client.Put(t.Context(), fmt.Sprint("/", i), ""); err != nil {
			t.Fatal(err)
		}
	}
	kv = &observed{KV: client.KV, get: func(context.Context) {}, txn: func(context.Context) {}}
	client.KV = kv
	first := func(context.Context, string, *time.Location) (Moment, error) { return Moment{Revision: 1}, nil }
	page = methods(Config{Cluster: Cluster{Client: client, Locate: first}, Write: true, Timeout: time.Hour})
	comparison, err := page["compare"](t.Context(), strings.NewReader(`{"prefix":"/","otherPrefix":"/","at":"1"}`))
	if err != nil {
		t.Fatal(err)
	}
	encoded, err := json.Marshal(comparison)
	if err != nil {
		t.Fatal(err)
	}
	var response struct{ Undo json.RawMessage }
	if err := json.Unmarshal(encoded, &response); err != nil {
		t.Fatal(err)
	}
	return kv, page, response.Undo
}

func TestUndo_FinishesAfterTheTabIsClosed(t *testing.T) {
	kv, page, request := compareAdded(t)
	ctx, closeTab := context.WithCancel(t.Context())
	defer closeTab()
	transactions := 0
	kv.txn = func(context.Context) {
		transactions++
		if transactions == 2 {
			closeTab()
		}
	}
	if _, err := page["undo"](ctx, bytes.NewReader(request)); err != nil {
		t.Fatal(err)
	}
}

// A scan of a large prefix takes longer than the timeout.
func TestUndo_GivesEachRequestItsOwnTimeout(t *testing.T) {
	kv, page, request := compareAdded(t)
	for _, name := range []string{"reviewUndo", "undo"} {
		deadlines := map[time.Time]bool{}
		kv.get = func(ctx context.Context) {
			deadline, _ := ctx.Deadline()
			deadlines[deadline] = true
		}
		if _, err := page[name](t.Context(), bytes.NewReader(request)); err != nil {
			t.Fatal(err)
		}
		if len(deadlines) < 2 {
			t.Errorf("all reads of %s share one deadline", name)
		}
	}
}

// A time such as 10m means a later revision in the next comparison.
func TestUndo_NamesBothRevisionsAfterAPartialFailure(t *testing.T) {
	kv, page, request := compareAdded(t)
	transactions := 0
	kv.txn = func(ctx context.Context) {
		transactions++
		if transactions == 2 {
			if _, err := kv.Put(ctx, "/0", "theirs"); err != nil {
				t.Error(err)
			}
		}
	}
	_, err := page["undo"](t.Context(), bytes.NewReader(request))
	for _, want := range []string{"128 of 130 keys", "revision 1 to continue", "revision 131 to take it back", `"/0"`} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v: lacks %q", err, want)
		}
	}
}
