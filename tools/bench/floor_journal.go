// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"sync"
)

// journal makes data durable. Appends that arrive during a sync share the next one.
type journal struct {
	sync    func(group []byte) error
	syncing sync.Mutex // held by the append that syncs its group

	mu   sync.Mutex
	next *appendGroup // nil: no append waits
}

type appendGroup struct {
	data []byte
	err  error
	done chan struct{}
}

// openJournal returns a journal that writes to a file.
func openJournal(path string) (*journal, error) {
	file, err := os.Create(path)
	return &journal{sync: func(group []byte) error {
		if _, err := file.Write(group); err != nil {
			return err
		}
		return file.Sync()
	}}, err
}

// append returns when the data is durable.
func (j *journal) append(data []byte) error {
	j.mu.Lock()
	group := j.next
	first := group == nil
	if first {
		group = &appendGroup{done: make(chan struct{})}
		j.next = group
	}
	group.data = append(group.data, data...)
	j.mu.Unlock()
	if !first {
		<-group.done
		return group.err
	}
	defer close(group.done)
	j.syncing.Lock()
	defer j.syncing.Unlock()
	j.mu.Lock()
	j.next = nil
	j.mu.Unlock()
	group.err = j.sync(group.data)
	return group.err
}
