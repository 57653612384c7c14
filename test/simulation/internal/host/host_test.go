// SPDX-License-Identifier: Apache-2.0

package host

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/durable"
)

// These tests need the patched runtime, with which package simulation runs them. Their
// sleeps are those of the simulated clock, and take no time.
func TestMain(m *testing.M) {
	if kernel == nil {
		return
	}
	dir, err := os.MkdirTemp("/dev/shm", "cleat-host-")
	must(err)
	defer os.RemoveAll(dir)
	must(os.Chdir(dir))
	must(Boot(1))
	m.Run()
}

func newTestMachine() *Machine { return NewMachine(fmt.Sprint("m", len(machines))) }

// run returns the error of a process.
func run(m *Machine, main func(*Process) error) error {
	p := m.Start(nil, main)
	<-p.Done()
	return p.Err()
}

func TestPowerOff_KeepsWhatWasSyncedAndLosesSomeOfTheRest(t *testing.T) {
	found := map[string]int{}
	for range 30 {
		m := newTestMachine()
		err := run(m, func(p *Process) error {
			path := filepath.Join(p.Dir, "file")
			return errors.Join(durable.WriteFile(path, []byte("old")), os.WriteFile(path, []byte("new"), 0o600), os.WriteFile(path+".2", nil, 0o600))
		})
		if err != nil {
			t.Fatal(err)
		}
		m.PowerOff()
		found[string(m.Disk.content("file"))]++
		if _, err := os.Stat(filepath.Join(m.Disk.Dir, "file.2")); err != nil {
			found["no name"]++
		}
	}
	if found["old"] == 0 || found["new"] == 0 || found["old"]+found["new"] != 30 || found["no name"] == 0 {
		t.Errorf("found %v", found)
	}
}

func TestKill_StopsGoroutinesAndReleasesLocks(t *testing.T) {
	m, ticks := newTestMachine(), 0
	lock := func(p *Process) error {
		f, err := os.Create(filepath.Join(p.Dir, "lock"))
		if err != nil {
			return err
		}
		return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	}
	p := m.Start(nil, func(p *Process) error {
		time.AfterFunc(time.Minute, func() { ticks += 100 })
		for err := lock(p); err == nil; time.Sleep(time.Second) {
			ticks++
		}
		return nil
	})
	time.Sleep(2500 * time.Millisecond)
	if err := run(m, lock); !errors.Is(err, syscall.EWOULDBLOCK) {
		t.Errorf("lock while it runs: %v", err)
	}
	p.Kill()
	time.Sleep(2 * time.Minute)
	if err := run(m, lock); err != nil || ticks != 3 {
		t.Errorf("after the kill: %d ticks, lock: %v", ticks, err)
	}
}

func TestBusyWait_LetsOthersRun(t *testing.T) {
	var mu sync.Mutex
	var done atomic.Bool
	go done.Store(true)
	for range 10_000_000 {
		mu.Lock()
		isDone := done.Load()
		mu.Unlock()
		if isDone {
			return
		}
	}
	t.Error("the other goroutine has not run")
}

func TestPanic_EndsOnlyItsProcess(t *testing.T) {
	err := run(newTestMachine(), func(*Process) error {
		go panic("in the background")
		select {}
	})
	if !errors.Is(err, ErrPanic) {
		t.Errorf("ended with %v", err)
	}
}

func TestClock_RunsAtTheMachinesRateAlsoDuringAPause(t *testing.T) {
	m, began := newTestMachine(), Now()
	m.SetClock(2, 0)
	var own []time.Duration
	p := m.Start(nil, func(*Process) error {
		for start := time.Now(); len(own) < 2; own = append(own, time.Since(start).Round(time.Second)) {
			<-time.After(10 * time.Second)
		}
		return nil
	})
	time.Sleep(6 * time.Second)
	resume := p.Pause()
	time.Sleep(24 * time.Second)
	resume()
	<-p.Done()
	if got := fmt.Sprint(own, (Now() - began).Round(time.Second)); got != "[10s 1m0s] 30s" {
		t.Errorf("own and true times: %s", got)
	}
}

func TestDelay_HoldsGoroutinesOfTheSelectedPackages(t *testing.T) {
	for prefix, late := range map[string]bool{"github.com/cleatd/": true, "example.org/": false} {
		began := Now()
		_ = run(newTestMachine(), func(p *Process) error { // it cannot fail
			defer p.Delay(Delays{OneIn: 1, Chance: 1, Longest: time.Second, Packages: []string{prefix}})()
			new(sync.Mutex).Lock()
			return nil
		})
		if (Now() > began) != late {
			t.Errorf("%s: took %s", prefix, Now()-began)
		}
	}
}

func TestCut_DelaysAndThenBreaksAConnection(t *testing.T) {
	for length, want := range map[time.Duration]error{10 * time.Second: nil, 10 * time.Minute: syscall.ETIMEDOUT} {
		from, to := newTestMachine(), newTestMachine()
		to.Start(nil, func(*Process) error {
			l, err := net.Listen("tcp", ":80")
			must(err)
			c, err := l.Accept()
			must(err)
			_, err = io.Copy(c, c)
			return err
		})
		began := Now()
		err := run(from, func(*Process) error {
			c, err := net.Dial("tcp", to.Address.String()+":80")
			must(err)
			time.AfterFunc(length, Inject(LinkFault{Links: []Link{{to, from}}, Cut: true}))
			_, _ = c.Write([]byte("x")) // the read tells
			_, err = c.Read(make([]byte, 1))
			return err
		})
		if !errors.Is(err, want) || Now()-began < 10*time.Second {
			t.Errorf("cut for %s: %v after %s", length, err, Now()-began)
		}
	}
}

func TestByteTime_LimitsAllConnectionsOfALinkTogether(t *testing.T) {
	from, to := newTestMachine(), newTestMachine()
	defer Inject(LinkFault{Links: []Link{{from, to}}, ByteTime: time.Microsecond})()
	from.Start(nil, func(*Process) error {
		l, err := net.Listen("tcp", ":80")
		must(err)
		for {
			c, err := l.Accept()
			must(err)
			go func() {
				defer c.Close()
				for range 1000 {
					_, _ = c.Write(make([]byte, 1000)) // the reader counts
				}
			}()
		}
	})
	began := Now()
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			err := run(to, func(*Process) error {
				c, err := net.Dial("tcp", from.Address.String()+":80")
				must(err)
				_, err = io.CopyN(io.Discard, c, 1e6)
				return err
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
	readers.Wait()
	if (Now() - began).Round(time.Second/2) != 2*time.Second {
		t.Errorf("2 MB take %s at 1 MB/s", Now()-began)
	}
}

func TestQueued_DelaysAWriteBehindThoseToAnotherMachine(t *testing.T) {
	from, first, second := newTestMachine(), newTestMachine(), newTestMachine()
	defer Inject(LinkFault{Links: []Link{{from, first}, {from, second}}, ByteTime: 10 * time.Microsecond, Queued: true})()
	from.Start(nil, func(*Process) error {
		l, err := net.Listen("tcp", ":80")
		must(err)
		for _, bytes := range []int{200_000, 1} {
			c, err := l.Accept()
			must(err)
			_, err = c.Write(make([]byte, bytes))
			must(err)
		}
		select {}
	})
	began := Now()
	must(run(first, func(*Process) error {
		_, err := net.Dial("tcp", from.Address.String()+":80")
		return err
	}))
	err := run(second, func(*Process) error {
		c, err := net.Dial("tcp", from.Address.String()+":80")
		must(err)
		_, err = c.Read(make([]byte, 1))
		return err
	})
	if took := Now() - began; err != nil || took.Round(time.Second/2) != 2*time.Second {
		t.Errorf("a byte behind 200 KB takes %s at 100 KB/s: %v", took, err)
	}
}

func TestPowerOff_AConnectionWithoutKeepAliveStaysHalfOpen(t *testing.T) {
	from, to := newTestMachine(), newTestMachine()
	to.Start(nil, func(*Process) error {
		_, err := net.Listen("tcp", ":80")
		must(err)
		select {}
	})
	time.AfterFunc(time.Second, to.PowerOff)
	began := Now()
	err := run(from, func(*Process) error {
		c, err := (&net.Dialer{KeepAlive: -1}).Dial("tcp", to.Address.String()+":80")
		must(err)
		must(c.SetReadDeadline(time.Now().Add(time.Minute)))
		_, err = c.Read(make([]byte, 1))
		return err
	})
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%v after %s", err, Now()-began)
	}
}
