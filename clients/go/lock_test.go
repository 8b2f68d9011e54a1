package kvstore

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// busy renews without a pause, and gives each renewal plenty of time.
var busy = schedule{ttl: 2 * time.Hour, cancelAfter: time.Hour, hedgeAfter: time.Minute}

// clientOfProxy returns a client whose writes pass through onWrite. That gets their number, counted from 1, and the
// handler that forwards to the real node.
func clientOfProxy(t *testing.T, onWrite func(int32, http.ResponseWriter, *http.Request, http.Handler)) *Client {
	node := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: realNode(t)})
	node.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	var writes atomic.Int32
	return clientOfStub(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			onWrite(writes.Add(1), w, r, node)
		} else {
			node.ServeHTTP(w, r)
		}
	})
}

func loseAnswer(w http.ResponseWriter, r *http.Request, node http.Handler) {
	node.ServeHTTP(httptest.NewRecorder(), r)
	w.WriteHeader(http.StatusBadGateway)
}

// hold writes a new key directly to the node, and lets kv hold it with this schedule.
func hold(t *testing.T, kv *Client, s schedule) (*Lease, string) {
	row := Row{Key: newKey(t), Value: []byte("ours")}
	row.Version = must(clientOf(t, realNode(t)).Put(ctx, row.Key, row.Value))
	return kv.startLease(ctx, kv.cluster.untilClosed(), row, s, thisInstant()), row.Key
}

func wantEnd(t *testing.T, lease *Lease, cause error) {
	t.Helper()
	select {
	case <-lease.Context().Done():
		wantError(t, context.Cause(lease.Context()), cause)
	case <-time.After(time.Minute):
		t.Fatal("the lease goes on")
	}
}

func TestTheScheduleIsThatOfTheCommand(t *testing.T) {
	const ms = time.Millisecond
	want := schedule{ttl: 20_000 * ms, renewAfter: 4650 * ms, cancelAfter: 13_950 * ms, hedgeAfter: 2325 * ms}
	if got := must(scheduleOf(want.ttl)); got != want {
		t.Fatal(got)
	}
}

func TestCandidatesWithOneNameAreToldApart(t *testing.T) {
	kv, key := clientOf(t, realNode(t)), newKey(t)
	waiting, cancel := context.WithCancel(ctx)
	lease := must(kv.Lock(waiting, key, time.Hour))
	cancel()
	wantError(t, errorOf(kv.TryLock(ctx, key, time.Hour)), ErrConditionFailed)
	wantError(t, errorOf(kv.Lock(waiting, key, time.Hour)), context.Canceled)
	wantError(t, lease.Context().Err())
	wantError(t, lease.Release(ctx))
	wantError(t, lease.Release(ctx))
	wantError(t, errorOf(kv.Leader(ctx, key)), ErrNotFound)

	next := must(kv.TryLock(ctx, key, time.Hour))
	wantEnd(t, lease, context.Canceled)
	kv.Close()
	wantEnd(t, next, ErrClosed)
}

func TestALateGrantIsNotUsed(t *testing.T) {
	kv := clientOfProxy(t, func(_ int32, w http.ResponseWriter, r *http.Request, node http.Handler) {
		skip(20 * time.Minute)
		node.ServeHTTP(w, r)
	})
	wantError(t, errorOf(kv.Lock(ctx, newKey(t), time.Hour)), ErrUnavailable)
}

func TestAHolderSurvivesPassingErrors(t *testing.T) {
	survived := make(chan struct{})
	kv := clientOfProxy(t, func(number int32, w http.ResponseWriter, r *http.Request, node http.Handler) {
		switch number {
		case 1:
			loseAnswer(w, r, node)
		case 4:
			refuse(w, "")
		case 5:
			http.Error(w, `{"error":"wrong_token"}`, http.StatusUnauthorized)
		case 8:
			close(survived)
			hang(r)
		default:
			node.ServeHTTP(w, r)
		}
	})
	lease, key := hold(t, kv, busy)
	select {
	case <-survived:
	case <-lease.Context().Done():
		t.Fatal(context.Cause(lease.Context()))
	}
	if row := must(kv.Get(ctx, key)); row.TTL == 0 || row.Version <= lease.Token() {
		t.Fatalf("%+v was not renewed", row)
	}
	wantError(t, lease.Release(ctx))
}

func TestALeaseWaitsInNoQueue(t *testing.T) {
	arrived := make(chan struct{})
	kv := clientOfProxy(t, func(_ int32, w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Query().Get("key") == "held" {
			arrived <- struct{}{}
			<-r.Context().Done()
		} else {
			node.ServeHTTP(w, r)
		}
	})
	lease := must(kv.Lock(ctx, newKey(t), time.Hour))
	occupy(t, kv, arrived)
	wantError(t, lease.Release(ctx))
}

func TestALeaseEndsWhileItsRenewalHasNoAnswer(t *testing.T) {
	kv := clientOfProxy(t, func(_ int32, _ http.ResponseWriter, r *http.Request, node http.Handler) {
		node.ServeHTTP(httptest.NewRecorder(), r)
		<-r.Context().Done()
	})
	lease, _ := hold(t, kv, schedule{ttl: time.Hour, cancelAfter: 100 * time.Millisecond, hedgeAfter: time.Hour})
	wantEnd(t, lease, ErrLeaseLost)
}

func TestALeaseCountsFromSendingItsRenewal(t *testing.T) {
	// Each renewal is in time if counted from the answer before it, but not if counted from the request before it.
	kv := clientOfProxy(t, func(number int32, w http.ResponseWriter, r *http.Request, node http.Handler) {
		if number <= 2 {
			skip(40 * time.Minute)
		}
		node.ServeHTTP(w, r)
	})
	lease, key := hold(t, kv, busy)
	wantEnd(t, lease, ErrLeaseLost)
	wantError(t, lease.Release(ctx), ErrLeaseLost)
	wantError(t, errorOf(kv.Get(ctx, key)), ErrNotFound)
}

func TestAWaiterThatGivesUpDuringItsWriteLeavesTheKeyFree(t *testing.T) {
	waiting, cancel := context.WithCancel(ctx)
	hasLeft, deleted := make(chan struct{}), make(chan struct{})
	kv := clientOfProxy(t, func(number int32, w http.ResponseWriter, r *http.Request, node http.Handler) {
		if number == 1 {
			cancel()
			<-hasLeft
		} else if number == 2 {
			defer close(deleted)
		}
		node.ServeHTTP(w, r.WithContext(context.WithoutCancel(r.Context())))
	})
	key := newKey(t)
	wantError(t, errorOf(kv.Lock(waiting, key, time.Hour)), context.Canceled)
	close(hasLeft)
	await(t, deleted)
	wantError(t, errorOf(kv.Get(ctx, key)), ErrNotFound)
}

func TestAnAbandonedClaimSparesAnotherHolder(t *testing.T) {
	kv, key := clientOf(t, realNode(t)), newKey(t)
	must(kv.Put(ctx, key, []byte("theirs")))
	wantError(t, kv.newClaim(Row{Key: key, Value: []byte("ours")}, busy).delete(ctx), ErrLeaseLost)
	must(kv.Get(ctx, key))
}

func TestAReleaseTakesTheContextOfItsLease(t *testing.T) {
	kv, key := clientOf(t, realNode(t)), newKey(t)
	lease := must(kv.Lock(ctx, key, time.Hour))
	derived, cancel := context.WithTimeout(lease.Context(), time.Hour)
	defer cancel()
	wantError(t, lease.Release(derived))
	lease = must(kv.TryLock(ctx, key, time.Hour))
	wantError(t, lease.Release(lease.Context()))
	wantError(t, errorOf(kv.Get(ctx, key)), ErrNotFound)
}

func TestAFailedReleaseCanBeRepeated(t *testing.T) {
	var isDown atomic.Bool
	refused := make(chan struct{}, 1000)
	kv := clientOfProxy(t, func(_ int32, w http.ResponseWriter, r *http.Request, node http.Handler) {
		if isDown.Load() {
			refuse(w, "unavailable")
			refused <- struct{}{}
		} else {
			node.ServeHTTP(w, r)
		}
	})
	key := newKey(t)
	lease := must(kv.Lock(ctx, key, time.Hour))
	isDown.Store(true)
	ended, cancel := context.WithCancel(ctx)
	cancel()
	wantError(t, lease.Release(ended), context.Canceled)
	// The deletion goes on without its caller, until the client is closed.
	await(t, refused)
	deletion := lease.startRelease()
	kv.Close()
	await(t, deletion.done)
	isDown.Store(false)
	wantError(t, lease.Release(ctx))
	wantError(t, errorOf(kv.Get(ctx, key)), ErrNotFound)
}

func TestACampaignOutlastsAnOutage(t *testing.T) {
	kv := clientOfProxy(t, func(number int32, w http.ResponseWriter, r *http.Request, node http.Handler) {
		if number <= 4 {
			skip(time.Minute)
			refuse(w, "unavailable")
		} else {
			node.ServeHTTP(w, r)
		}
	})
	wantError(t, errorOf(kv.TryLock(ctx, newKey(t), time.Hour)), ErrUnavailable)
	wantError(t, must(kv.Campaign(ctx, newKey(t), "ada", time.Hour)).Release(ctx))
}

func TestARefusalEndsACampaign(t *testing.T) {
	kv := clientOfStub(t, func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"error":"wrong_token"}`, http.StatusUnauthorized)
	})
	wantError(t, errorOf(kv.Campaign(ctx, "a", "ada", time.Hour)), ErrRefused)
}

func TestASlowAnswerRenewsALease(t *testing.T) {
	// The first attempt is answered only after its hedge has arrived, and no hedge is ever answered.
	hedged, renewedAgain := make(chan struct{}), make(chan struct{})
	hedge, renewAgain := sync.OnceFunc(func() { close(hedged) }), sync.OnceFunc(func() { close(renewedAgain) })
	var firstKey atomic.Value
	kv := clientOfProxy(t, func(_ int32, w http.ResponseWriter, r *http.Request, node http.Handler) {
		key := r.Header.Get(idempotencyHeader)
		if firstKey.CompareAndSwap(nil, key) {
			<-hedged
			node.ServeHTTP(w, r)
			return
		}
		if key == firstKey.Load() {
			hedge()
		} else {
			renewAgain()
		}
		hang(r)
	})
	lease, _ := hold(t, kv, schedule{ttl: 2 * time.Hour, cancelAfter: time.Hour, hedgeAfter: 50 * time.Millisecond})
	await(t, renewedAgain)
	wantError(t, lease.Context().Err())
	lease.cancel(nil)
	<-lease.renewing
	if lease.claim.row.Version <= lease.Token() {
		t.Fatal("the answer was not used")
	}
}

func TestALossNamesTheLastError(t *testing.T) {
	kv := clientOfProxy(t, func(number int32, w http.ResponseWriter, r *http.Request, _ http.Handler) {
		if number == 1 {
			refuse(w, "the disk is full")
		} else {
			skip(2 * time.Hour)
			hang(r)
		}
	})
	lease, _ := hold(t, kv, busy)
	wantEnd(t, lease, ErrLeaseLost)
	if cause := context.Cause(lease.Context()); !strings.Contains(cause.Error(), "the disk is full") {
		t.Fatal(cause)
	}
}

func TestALeaseDoesNotOutliveASuspend(t *testing.T) {
	lease := must(clientOf(t, realNode(t)).Lock(ctx, newKey(t), time.Hour))
	suspended.Add(int64(time.Hour))
	wantEnd(t, lease, ErrLeaseLost)
}

func TestAClientYieldsAfterAWaitOrALongRun(t *testing.T) {
	turns := turns{byKey: map[string]*turn{}}
	wantYield := func(got turn, want time.Duration) {
		t.Helper()
		if got.yield != want {
			t.Fatalf("got %v, want %v", got.yield, want)
		}
	}
	first := turns.next("a")
	wantYield(first, 0)
	turns.byKey["a"] = &turn{time.Minute, first.runBegan}
	wantYield(turns.next("a"), 0)
	skip(yieldsPerRun * time.Minute)
	wantYield(turns.next("a"), time.Minute)
	wantYield(turns.next("b"), 0)

	turns.byKey["a"] = &turn{time.Minute, turns.next("b").afterWait().runBegan}
	wantYield(turns.next("a"), time.Minute)
	wantYield(turns.next("a").afterWait(), time.Minute/2)
}

func TestHoldersThatLoopDoNotStarveEachOther(t *testing.T) {
	const workers, turnsEach, turnsMax = 3, 5, 100
	key := newKey(t)
	var mu sync.Mutex
	var turns [workers]int
	var total, satisfied int
	count := func(worker int) (isOver bool) {
		mu.Lock()
		defer mu.Unlock()
		if turns[worker]++; turns[worker] == turnsEach {
			satisfied++
		}
		total++
		return satisfied == workers || total >= turnsMax
	}
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	var group sync.WaitGroup
	for worker := range workers {
		kv := clientOf(t, realNode(t))
		group.Add(1)
		go func() {
			defer group.Done()
			for {
				lease, err := kv.Lock(waiting, key, time.Hour)
				if errors.Is(err, context.Canceled) {
					return
				}
				// The work is long enough for the others to begin their wait.
				time.Sleep(20 * time.Millisecond)
				if count(worker) {
					stop()
				}
				must(0, must(lease, err).Release(ctx))
			}
		}()
	}
	group.Wait()
	if satisfied != workers {
		t.Fatal(turns)
	}
}

func TestOnlyALockThatMayWaitYields(t *testing.T) {
	kv, key := clientOf(t, realNode(t)), newKey(t)
	kv.cluster.turns.byKey[key] = &turn{yield: time.Hour}
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	wantError(t, errorOf(kv.Lock(short, key, time.Hour)), context.DeadlineExceeded)
	wantError(t, must(kv.TryLock(ctx, key, time.Hour)).Release(ctx))
}
