package kvstore

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// A fakeNode answers every request with success. While it is frozen, it answers none.
type fakeNode struct {
	node     *node
	isFrozen atomic.Bool
	// writes counts those that have arrived, and held the requests that wait because the node was frozen.
	writes, held atomic.Int32
}

func (f *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodPost {
		f.writes.Add(1)
	}
	if f.isFrozen.Load() {
		f.held.Add(1)
		defer f.held.Add(-1)
		hang(r)
		return
	}
	w.Header().Set("X-KV-Version", "1")
	fmt.Fprintln(w, `{"end":true,"next":"a"}`)
}

// clientOfFakes returns a client that waits for ever, and its nodes in the order in which it prefers them.
func clientOfFakes(t *testing.T, count int) (*Client, []*fakeNode) {
	byHost := map[string]*fakeNode{}
	var hosts []string
	for range count {
		fake := &fakeNode{}
		server := httptest.NewServer(fake)
		t.Cleanup(server.Close)
		t.Cleanup(server.CloseClientConnections)
		hosts = append(hosts, server.Listener.Addr().String())
		byHost[hosts[len(hosts)-1]] = fake
	}
	kv := must(New(Config{Nodes: hosts}))
	t.Cleanup(kv.Close)
	kv.cluster.rebalancedAt = now().Add(Forever / 2)
	var fakes []*fakeNode
	for _, n := range kv.cluster.allNodes() {
		byHost[n.host].node = n
		fakes = append(fakes, byHost[n.host])
	}
	return kv.WithTimeout(Forever), fakes
}

// freezeAfterAnswer freezes a node that the client knows to have answered.
func (f *fakeNode) freezeAfterAnswer() {
	<-f.node.probe(ctx, time.Minute, nil)
	f.isFrozen.Store(true)
}

// inBackground makes a call, which ends with the test at the latest.
func inBackground(t *testing.T, call func(context.Context) error) <-chan error {
	ctx, cancel := context.WithCancel(ctx)
	t.Cleanup(cancel)
	result := make(chan error, 1)
	go func() { result <- call(ctx) }()
	return result
}

func wantSuccess(t *testing.T, call func(context.Context) error) {
	t.Helper()
	wantError(t, await(t, inBackground(t, call)))
}

func deletion(kv *Client, options ...Option) func(context.Context) error {
	return func(ctx context.Context) error { return kv.Delete(ctx, "a", options...) }
}

func TestTheFirstCallOfAClientGetsPastFrozenNodes(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(context.Context, *Client) error{
		"get":  func(ctx context.Context, kv *Client) error { return errorOf(kv.Get(ctx, "a")) },
		"scan": func(ctx context.Context, kv *Client) error { return lastError(kv.Scan(ctx, Range{})) },
		"put":  func(ctx context.Context, kv *Client) error { return errorOf(kv.Put(ctx, "a", nil)) },
		"watch": func(ctx context.Context, kv *Client) error {
			for event, err := range kv.Watch(ctx, WatchOptions{}) {
				if event.Next != "a" {
					return fmt.Errorf("got %+v and %v", event, err)
				}
				break
			}
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			kv, fakes := clientOfFakes(t, 3)
			fakes[0].isFrozen.Store(true)
			fakes[1].isFrozen.Store(true)
			wantSuccess(t, func(ctx context.Context) error { return call(ctx, kv) })
			if fakes[0].writes.Load()+fakes[1].writes.Load() != 0 {
				t.Fatal("a node that has never answered got the write")
			}
			// The connections of the attempts that have lost are closed.
			kv.Close()
			eventually(t, func() bool { return fakes[0].held.Load()+fakes[1].held.Load() == 0 })
		})
	}
}

func TestWritesAvoidAnOverdueNodeUntilItAnswersAgain(t *testing.T) {
	kv, fakes := clientOfFakes(t, 2)
	frozen := fakes[0]
	frozen.freezeAfterAnswer()
	impatient, leave := context.WithCancel(ctx)
	defer leave()
	stuck := inBackground(t, func(context.Context) error { return kv.Delete(impatient, "a") })
	eventually(t, func() bool { return frozen.writes.Load() == 1 && frozen.node.health().isOverdue })
	wantSuccess(t, deletion(kv))
	if fakes[1].writes.Load() != 1 {
		t.Fatal("a write was hedged")
	}

	leave()
	wantError(t, await(t, stuck), ErrUnknownOutcome)
	wantSuccess(t, deletion(kv))
	if !frozen.node.health().isSilent || frozen.writes.Load() != 1 {
		t.Fatal("the node was trusted again")
	}

	// A probe that the node is holding would have to time out first, unless it is cancelled.
	frozen.isFrozen.Store(false)
	kv.Close()
	eventually(t, func() bool {
		skip(probeInterval)
		wantSuccess(t, deletion(kv))
		return !frozen.node.health().isDoubtful()
	})
}

func TestCallersWhoGiveUpEarlyGetAwayFromAFrozenNode(t *testing.T) {
	kv, fakes := clientOfFakes(t, 2)
	fakes[0].freezeAfterAnswer()
	impatient, leave := context.WithCancel(ctx)
	defer leave()
	stuck := inBackground(t, func(context.Context) error { return kv.Delete(impatient, "a") })
	eventually(t, func() bool { return fakes[0].writes.Load() == 1 })
	leave()
	wantError(t, await(t, stuck), ErrUnknownOutcome)
	wantSuccess(t, deletion(kv))
}

func TestCallsThatAreStuckAtAFrozenNodeHoldUpNoOthers(t *testing.T) {
	t.Parallel()
	for limit, options := range map[int][]Option{concurrentRequests: nil, writesPerKey: {If(Present)}} {
		kv, fakes := clientOfFakes(t, 2)
		fakes[0].freezeAfterAnswer()
		for range limit {
			inBackground(t, deletion(kv, options...))
		}
		// On a busy machine, the node may be overdue before all have begun.
		eventually(t, func() bool {
			return int(fakes[0].writes.Load()+fakes[1].writes.Load()) == limit && fakes[0].node.health().isOverdue
		})
		wantSuccess(t, deletion(kv, options...))
	}
}

func TestAReadWhoseBodyStallsIsHedged(t *testing.T) {
	t.Parallel()
	var once sync.Once
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-KV-Version", "1")
		isFirst := false
		if once.Do(func() { isFirst = true }); isFirst {
			w.(http.Flusher).Flush()
			hang(r)
		}
	})
	kv := clientOfPair(t, handler, handler)
	wantSuccess(t, func(ctx context.Context) error { return errorOf(kv.Get(ctx, "a")) })
}

// clientOfPair returns a client that asks the first handler, and hedges at the second.
func clientOfPair(t *testing.T, first, second http.HandlerFunc) *Client {
	kv := clientOfStub(t, first).WithTimeout(Forever)
	kv.cluster.rebalancedAt = now().Add(Forever / 2)
	server := httptest.NewServer(second)
	t.Cleanup(server.Close)
	wantError(t, kv.SetNodes([]string{kv.cluster.bestNode().host, server.URL}))
	return kv
}

func TestAFailureDoesNotWinAHedge(t *testing.T) {
	t.Parallel()
	for status, body := range map[int]string{
		http.StatusNotFound:           "no such route",
		http.StatusUnauthorized:       `{"error":"wrong_token"}`,
		http.StatusServiceUnavailable: `{"error":"overloaded"}`,
	} {
		proceed := make(chan struct{})
		kv := clientOfPair(t, func(w http.ResponseWriter, r *http.Request) {
			select {
			case <-proceed:
				w.Header().Set("X-KV-Version", "1")
			case <-r.Context().Done():
			}
		}, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, body, status) })
		result := inBackground(t, func(ctx context.Context) error { return errorOf(kv.WithRetryFor(0).Get(ctx, "a")) })
		eventually(t, func() bool { return len(result) > 0 || !kv.cluster.allNodes()[1].health().failedAt.IsZero() })
		close(proceed)
		wantError(t, await(t, result))
	}
}

func TestAMissingKeyWinsAHedge(t *testing.T) {
	t.Parallel()
	kv := clientOfPair(t, func(_ http.ResponseWriter, r *http.Request) { hang(r) }, func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"error":"not_found"}`, http.StatusNotFound)
	})
	result := inBackground(t, func(ctx context.Context) error { return errorOf(kv.Get(ctx, "a")) })
	wantError(t, await(t, result), ErrNotFound)
}

func TestHedgesHaveABudget(t *testing.T) {
	var budget hedgeBudget
	startedAt, taken := now(), 0
	drain := func(earned int) {
		t.Helper()
		for budget.take() {
			taken++
		}
		if byTime := int(now().Sub(startedAt).Seconds()); taken > earned+byTime || taken < earned {
			t.Fatalf("got %d hedges, want %d and one a second", taken, earned)
		}
	}
	drain(hedgeBurst)
	for range 10*callsPerHedge + 1 {
		budget.countCall()
	}
	drain(hedgeBurst + 10)
	skip(time.Hour)
	startedAt, taken = now(), 0
	drain(hedgeBurst)
}

func TestAReadIsNotHedgedWithoutABudget(t *testing.T) {
	t.Parallel()
	kv, fakes := clientOfFakes(t, 2)
	fakes[0].freezeAfterAnswer()
	kv.cluster.hedges.spent, kv.cluster.hedges.filledAt = 1e9, now()
	wantError(t, errorOf(kv.WithTimeout(2*overdueAfter).WithRetryFor(0).Get(ctx, "a")), errTimeout)
}

func TestOnlyANodesRefusalLetsAWriteBeRepeated(t *testing.T) {
	for _, example := range []struct {
		status       int
		server, body string
		want         error
	}{
		{504, "", `{"error":"Gateway Timeout"}`, ErrUnknownOutcome},
		{503, "", `{"error":"overloaded"}`, ErrUnknownOutcome},
		{503, "kvstore", `{"error":"Service Unavailable"}`, ErrUnknownOutcome},
		{503, "kvstore", `{"message":"try again"}`, ErrUnknownOutcome},
		{500, "", `{"error":"not_found"}`, ErrUnknownOutcome},
		{503, "", `{"error":"unavailable","outcome":"not_applied","failed_items":[1]}`, ErrUnknownOutcome},
		{503, "nginx", `{"error":"overloaded","outcome":"not_applied"}`, ErrUnavailable},
		{503, "kvstore", "overloaded; nothing was done", ErrUnavailable},
		{507, "kvstore", `{"error":"disk_full","outcome":"not_applied"}`, ErrRefused},
	} {
		a := answer{status: example.status, header: http.Header{"Server": {example.server}}, body: []byte(example.body)}
		if got := a.failure(true).Kind; got != example.want {
			t.Errorf("%+v: got %v", example, got)
		}
	}
}

func TestInterimResponsesAreReadPast(t *testing.T) {
	kv := clientOfStub(t, func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusEarlyHints)
		w.WriteHeader(http.StatusProcessing)
		w.Header().Set("X-KV-Version", "1")
		fmt.Fprint(w, r.URL.Query().Get("key"))
	})
	keys := []string{"a", "b", "c"}
	var values []string
	for _, key := range keys {
		values = append(values, string(must(kv.Get(ctx, key)).Value))
		must(kv.Put(ctx, key, nil))
	}
	if !slices.Equal(values, keys) {
		t.Fatal(values)
	}
}
