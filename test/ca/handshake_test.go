// SPDX-License-Identifier: Apache-2.0

//go:build integration

package ca

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/test/support/testcluster"
)

const (
	// handshakeClients connect at the same time.
	handshakeClients = 10000
	// measuredPuts are measured with the handshakes, and as many without them.
	measuredPuts = 2000
	// handshakeAddress is the variable that makes the test program a client process.
	handshakeAddress = "CLEAT_TEST_CA_HANDSHAKES"
)

// BenchmarkPuts_DuringHandshakes measures the latency of puts while 10,000 clients with
// different addresses do a TLS handshake with the CA listener at the same time. The
// handshakes are repeated until there are enough puts. The clients are a process of the
// lowest priority, because in practice they would run on other machines:
//
//	go test -tags integration ./test/ca -run '^$' -bench Puts -benchtime 1x
func BenchmarkPuts_DuringHandshakes(b *testing.B) {
	m := testcluster.StartCluster(b, 1, acmeFlags...)[0]
	c := m.Client(b)
	handshaking := startHandshakeProcess(b, m.Address(b, "ca"))
	for b.Loop() {
		var idle, during []time.Duration
		for len(idle) < measuredPuts {
			idle = append(idle, put(b, c))
		}
		clients, handshakes := 0, 0
		for len(during) < measuredPuts {
			for running := handshaking.start(b); running.Load(); {
				during = append(during, put(b, c))
			}
			done := <-handshaking.done
			clients, handshakes = clients+handshakeClients, handshakes+done
		}
		slices.Sort(idle)
		slices.Sort(during)
		for _, p := range []int{50, 99} {
			was, is := idle[len(idle)*p/100], during[len(during)*p/100]
			b.ReportMetric(float64(was.Microseconds()), fmt.Sprintf("idle-p%d-µs", p))
			b.ReportMetric(float64(is.Microseconds()), fmt.Sprintf("handshakes-p%d-µs", p))
			b.ReportMetric(float64(is)/float64(was), fmt.Sprintf("p%d-×-idle", p))
		}
		b.ReportMetric(float64(clients), "clients")
		b.ReportMetric(float64(handshakes), "handshakes")
	}
}

func put(b *testing.B, c *clientv3.Client) time.Duration {
	b.Helper()
	began := time.Now()
	if _, err := c.Put(b.Context(), fmt.Sprint("k", began.UnixNano()%100), "v"); err != nil {
		b.Fatal(err)
	}
	return time.Since(began)
}

// handshakeProcess is the client process. For each line on stdin it starts all clients.
// It prints "most" when nine of ten have finished, because the last ones wait for TCP
// retransmissions, and then the number of successful handshakes.
type handshakeProcess struct {
	stdin   io.Writer
	running atomic.Bool // most handshakes are not finished
	done    chan int    // successful handshakes, when all have finished
}

func startHandshakeProcess(b *testing.B, address string) *handshakeProcess {
	b.Helper()
	this, err := os.Executable()
	if err != nil {
		b.Fatal(err)
	}
	p := exec.Command("nice", "-n", "19", this) // a running process can change only the priority of single threads
	p.Env = append(os.Environ(), handshakeAddress+"="+address)
	p.Stderr = os.Stderr
	in, err := p.StdinPipe()
	if err != nil {
		b.Fatal(err)
	}
	out, err := p.StdoutPipe()
	if err != nil {
		b.Fatal(err)
	}
	if err := p.Start(); err != nil {
		b.Fatal(err)
	}
	h := &handshakeProcess{stdin: in, done: make(chan int, 1)}
	outputEnded := make(chan struct{})
	go func() {
		defer close(outputEnded)
		defer close(h.done)
		defer h.running.Store(false)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			h.running.Store(false)
			if n, err := strconv.Atoi(lines.Text()); err == nil {
				h.done <- n
			}
		}
	}()
	b.Cleanup(func() {
		_ = in.Close() // ends the process
		<-outputEnded
		if err := p.Wait(); err != nil {
			b.Error(err)
		}
	})
	return h
}

// start starts all handshakes. The result is true until most have finished.
func (c *handshakeProcess) start(b *testing.B) *atomic.Bool {
	b.Helper()
	c.running.Store(true)
	if _, err := io.WriteString(c.stdin, "start\n"); err != nil {
		b.Fatal(err)
	}
	return &c.running
}

// runHandshakes is the main function of the client process.
func runHandshakes(address string) error {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var all sync.WaitGroup
		var finished, handshakes atomic.Int64
		for n := range handshakeClients {
			all.Go(func() {
				if handshake(n, address) {
					handshakes.Add(1)
				}
				if finished.Add(1) == handshakeClients/10*9 {
					fmt.Println("most")
				}
			})
		}
		all.Wait()
		fmt.Println(handshakes.Load())
	}
	return nil
}

// handshake connects from the n-th address.
func handshake(n int, address string) bool {
	from := &net.TCPAddr{IP: net.IPv4(127, 1, byte(n>>8), byte(n))}
	d := tls.Dialer{NetDialer: &net.Dialer{LocalAddr: from, Timeout: 10 * time.Second}, Config: &tls.Config{InsecureSkipVerify: true}}
	c, err := d.Dial("tcp", address)
	if err != nil {
		return false
	}
	_ = c.Close()
	return true
}
