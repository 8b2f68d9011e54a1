package kvstore

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"
	"time"
)

// The tests and examples write to the node in this variable.
const nodeVariable = "KVSTORE_TEST_NODE"

var (
	isDriver = flag.Bool("driver", false, "make the calls on standard input instead of running the tests")
	skipped  atomic.Int64
	// suspended is the time that only the wall clock has counted.
	suspended atomic.Int64
	ctx       = context.Background()
)

func TestMain(m *testing.M) {
	flag.Parse()
	now = func() time.Time { return time.Now().Add(time.Duration(skipped.Load())) }
	wallNow = func() time.Time { return now().Round(0).Add(time.Duration(suspended.Load())) }
	if *isDriver {
		drive()
		return
	}
	if os.Getenv(nodeVariable) == "" {
		fmt.Printf("skipped: the examples and some tests need a node in %s\n", nodeVariable)
		flag.Set("test.skip", "^Example")
	}
	m.Run()
}

// skip moves the clock of all clients forward. Their timers are not affected.
func skip(d time.Duration) {
	skipped.Add(int64(d))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// wantError fails unless err matches all kinds, or is nil if there are none.
func wantError(t *testing.T, err error, kinds ...error) {
	t.Helper()
	if len(kinds) == 0 && err != nil {
		t.Fatal(err)
	}
	for _, kind := range kinds {
		if !errors.Is(err, kind) {
			t.Fatalf("got %v, want %v", err, kind)
		}
	}
}

func errorOf[T any](_ T, err error) error {
	return err
}

func clientOf(t *testing.T, node string) *Client {
	kv := must(New(Config{Nodes: []string{node}}))
	t.Cleanup(kv.Close)
	return kv.WithTimeout(time.Minute)
}

func realNode(t *testing.T) string {
	node := os.Getenv(nodeVariable)
	if node == "" {
		t.Skipf("skipped: %s is not set", nodeVariable)
	}
	return node
}

// newKey returns a key that no earlier run has used.
func newKey(t *testing.T) string {
	return fmt.Sprintf("%s/%d", t.Name(), time.Now().UnixNano())
}

// clientOfStub returns a client whose only node is the handler.
func clientOfStub(t *testing.T, handler http.HandlerFunc) *Client {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	t.Cleanup(server.CloseClientConnections)
	return clientOf(t, server.URL)
}

// await fails unless the channel yields within a time that is ample for a busy machine.
func await[T any](t *testing.T, channel <-chan T) T {
	t.Helper()
	select {
	case value := <-channel:
		return value
	case <-time.After(time.Minute):
		t.Fatal("the wait has timed out")
		panic("unreachable")
	}
}

// eventually waits until the condition is true.
func eventually(t *testing.T, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the condition has stayed false")
		}
	}
}

// hang leaves a request unanswered. A server notices that its client has left only once it has read the body.
func hang(r *http.Request) {
	io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
}

func refuse(w http.ResponseWriter, message string) {
	body := fmt.Sprintf(`{"error":"unavailable","message":%q,"outcome":"not_applied"}`, message)
	http.Error(w, body, http.StatusServiceUnavailable)
}
