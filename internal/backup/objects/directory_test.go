// SPDX-License-Identifier: Apache-2.0

package objects

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

func never() error { return nil }

func draft(content io.Reader, size int64) Draft {
	return Draft{Name: func(attempt int) string { return fmt.Sprint("name", attempt) }, Content: content, Size: size, Pause: never}
}

// canceledInUse is canceled after Detach has checked it, and so before the operation begins.
type canceledInUse struct {
	context.Context
	cancel func()
}

func (c canceledInUse) Err() error {
	defer c.cancel()
	return c.Context.Err()
}

// Opening a FIFO blocks until its other end is opened, as if a file server were away.
func TestDirectory_ReturnsWhileASystemCallHangs(t *testing.T) {
	untouchable := func([]byte) (int, error) {
		t.Error("the caller's reader or writer is used after the cancellation")
		return 0, io.EOF
	}
	for name, operation := range map[string]func(context.Context, Directory) error{
		"Put": func(ctx context.Context, d Directory) error { return d.Put(ctx, "name0", ReaderFunc(untouchable), 1) },
		"Get": func(ctx context.Context, d Directory) error { return d.Get(ctx, "name0", WriterFunc(untouchable)) },
		"Add": func(ctx context.Context, d Directory) error {
			_, err := d.Add(ctx, draft(ReaderFunc(untouchable), 1))
			return err
		},
		"Open": func(ctx context.Context, d Directory) error {
			_, err := d.Open(ctx, "name0", "", never)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := Directory(t.TempDir())
			if err := syscall.Mkfifo(d.path("name0"), 0o600); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			if err := operation(canceledInUse{ctx, cancel}, d); !errors.Is(err, context.Canceled) {
				t.Errorf("the error is %v", err)
			}
			if f, err := os.OpenFile(d.path("name0"), os.O_RDWR, 0); err == nil { // releases the call
				_ = f.Close() // nothing was written
			}
		})
	}
}

func TestDetach_AbandonedOperationNeverCallsItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		finish, returned, calls := make(chan struct{}), make(chan error, 1), 0
		go func() {
			_, err := Detach(ctx, t.Name(), func(g Gate) (any, error) {
				call := g.Call(func() error { calls++; cancel(); <-finish; return nil })
				_ = call() // it succeeds
				<-finish
				return nil, call()
			})
			returned <- err
		}()
		time.Sleep(10 * grace)
		if len(returned) > 0 {
			t.Error("Detach has returned during a call")
		}
		finish <- struct{}{}
		err := <-returned
		close(finish)
		synctest.Wait()
		if !errors.Is(err, context.Canceled) || calls != 1 {
			t.Errorf("%d calls, %v", calls, err)
		}
	})
}

func TestDetach_LimitsAbandonedOperationsOfEachDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release, started := make(chan struct{}), make(chan struct{}, 2*maxAbandoned)
		began := time.Now() // the clock is a fake one
		for range 2 * maxAbandoned {
			ctx, cancel := context.WithCancel(t.Context())
			_, err := Detach(ctx, "/hung", func(Gate) (any, error) { started <- struct{}{}; cancel(); return <-release, nil })
			cancel()
			if err == nil {
				t.Fatal("a hung operation succeeds")
			}
		}
		if waited := time.Since(began); waited != grace {
			t.Errorf("they have waited %v in all", waited)
		}
		quick := func(Gate) (any, error) { return nil, nil }
		if _, err := Detach(t.Context(), "/other", quick); err != nil || len(started) != maxAbandoned {
			t.Errorf("%d operations hang, and another directory has %v", len(started), err)
		}
		close(release)
		synctest.Wait()
		if _, err := Detach(t.Context(), "/hung", quick); err != nil {
			t.Errorf("after the server is back: %v", err)
		}
	})
}

func TestDirectory_AddsNothingThatIsIncomplete(t *testing.T) {
	d := Directory(t.TempDir())
	corrupted := draft(strings.NewReader(strings.Repeat("x", BlockSize+1)), BlockSize+1)
	corrupted.Content = io.MultiReader(corrupted.Content, ReaderFunc(func([]byte) (int, error) {
		parts, _ := filepath.Glob(d.path("*.part")) // the pattern is valid
		if err := os.WriteFile(parts[0], []byte("other"), 0o600); err != nil {
			t.Error(err)
		}
		return 0, io.EOF
	}))
	for want, each := range map[string]Draft{
		"unexpected EOF":     draft(iotest.ErrReader(io.ErrUnexpectedEOF), 0),
		"instead of 2":       draft(strings.NewReader("x"), 2),
		"returns other data": corrupted,
	} {
		_, err := d.Add(t.Context(), each)
		if left, _ := os.ReadDir(string(d)); err == nil || !strings.Contains(err.Error(), want) || len(left) > 0 {
			t.Errorf("after %v the directory has %v, want %q", err, left, want)
		}
	}
}

func TestDirectory_FollowsALinkBeforeTwoDots(t *testing.T) {
	root := t.TempDir()
	if err := errors.Join(os.MkdirAll(root+"/a/b", 0o700), os.Symlink("a/b", root+"/link"), os.WriteFile(root+"/a/x", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if found, err := Directory(root+"/link/..").List(t.Context(), "x", ""); err != nil || len(found) != 1 {
		t.Errorf("%v, %v", found, err)
	}
}

func TestDirectory_ListsPastALinkThatCannotBeFollowed(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.Symlink("loop", filepath.Join(dir, "loop")), os.WriteFile(filepath.Join(dir, "object"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	if found, err := Directory(dir).List(t.Context(), "", ""); err != nil || len(found) != 1 || found[0].Name != "object" {
		t.Errorf("%v, %v", found, err)
	}
}
