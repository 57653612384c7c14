// SPDX-License-Identifier: Apache-2.0

package shell

import (
	"encoding/gob"
	"io"
	"time"
)

// order is a message from cleatctl to the guard. Both are the same executable, so the encoding needs
// no version.
type order struct {
	// Args are in the first order. They are not the guard's own arguments, where a search for the
	// job by its command line would match the guard too.
	Args []string

	// Deadline is a reading of sharedClock; zero: none. A duration would grow by the time that the
	// order takes to arrive.
	Deadline time.Duration

	Stop    bool // terminate the job
	Lost    Loss // terminate the job, and stop extending its deadline; zero: the lock is held
	Release bool // the command has exited by itself, so leave its descendants alone
}

// report is a message from the guard. One without Lingering and Done says that the command has
// exited, and asks for the order Stop or Release.
type report struct {
	Result    JobResult
	Lingering []string

	Done    bool   // the guard has nothing left to watch
	Failure string // why the command was not started
}

// maxReports is the most that a guard sends. They are buffered, so that the guard never waits for
// cleatctl while cleatctl waits to send an order.
const maxReports = 3

// receive decodes the messages of a connection, and closes the channel when the other side is gone.
// stop closes the connection.
func receive[T any](connection io.ReadCloser) (messages <-chan T, stop func()) {
	decoded := make(chan T, maxReports)
	go func() {
		defer close(decoded)
		decoder := gob.NewDecoder(connection)
		for {
			var message T
			if decoder.Decode(&message) != nil {
				return
			}
			decoded <- message
		}
	}()
	return decoded, func() {
		_ = connection.Close() // all messages have been written
		for range decoded {
		}
	}
}
