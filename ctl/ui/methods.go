// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"
)

const maxRequestBytes = 64 << 20

var errReadOnly = errors.New("this page is read-only: start cleatctl ui with --write")

// method decodes a request and returns its response.
type method func(ctx context.Context, request io.Reader) (any, error)

// object is a response that only the page reads.
type object = map[string]any

// methods is all that the page can do. Scans, which include the undo, have no overall
// timeout: the browser cancels them when the user leaves.
func methods(c Config) map[string]method {
	s := store{c.Cluster, c.Other, c.Timeout}
	health, users := &health{cluster: c.Cluster, examine: c.Examine}, &users{cluster: c.Cluster}
	about := func(context.Context, struct{}) (any, error) {
		return object{
			"context": c.Cluster.Name, "address": c.Address, "user": escaped(c.User), "other": c.Other.Name,
			"write": c.Write, "doctor": c.Examine != nil, "timeout": c.Timeout.Milliseconds(),
		}, nil
	}
	return map[string]method{
		"about":    typed(about),
		"overview": typed(health.overview).within(c.Timeout),
		"doctor":   typed(health.doctor),
		"clients":  typed(users.clients).within(c.Timeout),
		"watchers": typed(users.watchers).within(c.Timeout),
		"locks":    typed(users.locks).within(c.Timeout),
		"leases":   typed(users.leases).within(c.Timeout),
		"lease":    typed(users.lease).within(c.Timeout),
		"list":     typed(s.list).within(c.Timeout),
		"usage":    typed(s.usage),
		"search":   typed(s.search),
		"key":      typed(s.key).within(c.Timeout),
		"history":  typed(s.history).within(c.Timeout),
		"versions": typed(s.versions).within(c.Timeout),
		"export":   typed(s.export),
		"plan":     typed(s.plan).within(c.Timeout),
		"compare":  typed(s.compare),

		"put":     typed(s.put).within(c.Timeout).writing(c.Write),
		"restore": typed(s.restore).within(c.Timeout).writing(c.Write),
		"delete":  typed(s.delete).within(c.Timeout).writing(c.Write),
		"apply":   typed(s.apply).within(c.Timeout).writing(c.Write),

		"reviewUndo": typed(s.reviewUndo).writing(c.Write),
		"undo":       typed(s.undo).writing(c.Write),
	}
}

func typed[R any](handle func(context.Context, R) (any, error)) method {
	return func(ctx context.Context, body io.Reader) (any, error) {
		var request R
		raw, err := io.ReadAll(body) // to its end, or net/http does not notice that the browser has left
		if err == nil {
			err = json.Unmarshal(raw, &request)
		}
		if err != nil {
			return nil, fmt.Errorf("read the request: %w", err)
		}
		return handle(ctx, request)
	}
}

func (m method) within(timeout time.Duration) method {
	return func(ctx context.Context, body io.Reader) (any, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return m(ctx, body)
	}
}

func (m method) writing(allowed bool) method {
	if allowed {
		return m
	}
	return func(context.Context, io.Reader) (any, error) { return nil, errReadOnly }
}

func (s *Server) call(w http.ResponseWriter, r *http.Request, m method) {
	response, err := m(r.Context(), http.MaxBytesReader(w, r.Body, maxRequestBytes))
	var encoded []byte
	if err == nil {
		encoded, err = json.Marshal(response)
	}
	if err != nil {
		s.config.Cluster.reconnect()
		s.config.Other.reconnect()
		http.Error(w, s.config.Explain(r.Context(), err), statusOf(err))
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(encoded) // fails only if the browser has left
}

func statusOf(err error) int {
	switch {
	case errors.Is(err, errReadOnly):
		return http.StatusForbidden
	case errors.As(err, new(conflictError)):
		return http.StatusConflict
	}
	return http.StatusUnprocessableEntity
}
