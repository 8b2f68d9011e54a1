package kvstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"
)

func TestEmptyValuesAndBytesAreStoredAsTheyAre(t *testing.T) {
	kv := clientOf(t, realNode(t))
	for _, value := range [][]byte{nil, {}, []byte("text"), {0xff, 0}} {
		keys := []string{newKey(t) + "/put", newKey(t) + "/transaction", newKey(t) + "/batch"}
		must(kv.Put(ctx, keys[0], value))
		must(kv.Transaction(ctx, PutItem(keys[1], value)))
		wantError(t, kv.Batch(ctx, []Item{PutItem(keys[2], value)}))
		for _, key := range keys {
			result := must(kv.Transaction(ctx, GetItem(key)))[0]
			if !bytes.Equal(must(kv.Get(ctx, key)).Value, value) || !result.HasValue || !bytes.Equal(result.Value, value) {
				t.Errorf("%s: got %+v, want %q", key, result, value)
			}
		}
	}
}

func TestABoundOfZeroCounts(t *testing.T) {
	kv, key := clientOf(t, realNode(t)), newKey(t)
	wantError(t, errorOf(kv.Incr(ctx, key, -1, Min(0))), ErrConditionFailed)
	wantError(t, errorOf(kv.Incr(ctx, key, 1, Max(0))), ErrConditionFailed)
	_, err := kv.Transaction(ctx, IncrItem(key, -1, Min(0)))
	var details *Error
	if !errors.As(err, &details) || details.Code != "out_of_bounds" || details.Items[0].Key != key {
		t.Fatal(err)
	}
}

func TestExpiriesKeepTheirUnit(t *testing.T) {
	kv, key := clientOf(t, realNode(t)), newKey(t)
	for _, write := range []func(Option) error{
		func(o Option) error { return errorOf(kv.Put(ctx, key, nil, o)) },
		func(o Option) error { return errorOf(kv.Transaction(ctx, PutItem(key, nil, o))) },
		func(o Option) error { return kv.Batch(ctx, []Item{PutItem(key, nil, o)}) },
		func(o Option) error { return kv.Batch(ctx, []Item{PutItem(key, nil)}, o) },
	} {
		wantError(t, write(TTL(250*time.Millisecond)))
		if row, err := kv.Get(ctx, key); !errors.Is(err, ErrNotFound) && row.TTL != time.Second {
			t.Fatal(row, err)
		}
		wantError(t, write(ExpiresAt(time.Now().Add(time.Hour))))
		must(kv.Put(ctx, key, nil, KeepTTL()))
		if ttl := must(kv.MGet(ctx, key))[key].TTL; ttl.Round(time.Hour) != time.Hour {
			t.Fatal(ttl)
		}
		must(kv.Expire(ctx, key, Forever))
		if ttl := must(kv.Get(ctx, key)).TTL; ttl != 0 {
			t.Fatal(ttl)
		}
	}
}

func TestAWatchHasNoTimeoutAndTakesLargeValues(t *testing.T) {
	kv, key := clientOf(t, realNode(t)), newKey(t)
	value := bytes.Repeat([]byte{0xff}, 1<<20)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for event, err := range kv.WithTimeout(time.Nanosecond).Watch(ctx, WatchOptions{Key: key}) {
		switch {
		case err != nil:
			wantError(t, err, context.Canceled)
			return
		case event.Kind == StateEnd:
			must(kv.Put(ctx, key, value))
		case event.Kind == Changed && bytes.Equal(event.Value, value):
			cancel()
		case event.Kind == Changed:
			t.Fatalf("got %d bytes", len(event.Value))
		}
	}
	t.Fatal("the watch has ended without an error")
}

func TestACancelledWriteIsUnknownOnlyAfterItWasSent(t *testing.T) {
	ctx, cancel := context.WithCancel(ctx)
	var requests atomic.Int32
	kv := clientOfStub(t, func(_ http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		cancel()
		<-r.Context().Done()
	})
	wantError(t, kv.Delete(ctx, "a"), ErrUnknownOutcome, context.Canceled)
	wantError(t, kv.Delete(ctx, "a"), ErrUnavailable, context.Canceled)
	if requests.Load() != 1 {
		t.Fatal(requests.Load())
	}
}

// A nearDeadline context always has little time left, but never ends.
type nearDeadline struct{ context.Context }

func (nearDeadline) Deadline() (time.Time, bool) {
	return time.Now().Add(50 * time.Millisecond), true
}

// occupy has the client make as many calls as it sends at a time. They end with the test.
func occupy(t *testing.T, kv *Client, arrived <-chan struct{}) {
	ctx, cancel := context.WithCancel(ctx)
	t.Cleanup(cancel)
	for range concurrentRequests {
		go kv.WithTimeout(Forever).Delete(ctx, "held")
		<-arrived
	}
}

func TestACallWaitsInTheQueueForAPartOfItsDeadline(t *testing.T) {
	arrived := make(chan struct{})
	kv := clientOfStub(t, func(_ http.ResponseWriter, r *http.Request) {
		arrived <- struct{}{}
		<-r.Context().Done()
	})
	occupy(t, kv, arrived)
	distant, cancel := context.WithTimeout(ctx, 100*time.Hour)
	defer cancel()
	wantWaitMax := func(want time.Duration) {
		t.Helper()
		if got := kv.cluster.queues.waitMax(distant); got.Round(time.Hour) != want {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
	wantWaitMax(50 * time.Hour)
	wantError(t, kv.WithTimeout(Forever).Delete(nearDeadline{ctx}, "a"), ErrUnavailable, errQueued)
	wantWaitMax(25 * time.Hour)
	skip(100 * time.Hour)
	wantWaitMax(50 * time.Hour)
}

func TestARefusalIsReturnedIfItsPauseExceedsTheDeadline(t *testing.T) {
	kv := clientOfStub(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "7200")
		http.Error(w, `{"error":"overloaded","outcome":"not_applied"}`, http.StatusServiceUnavailable)
	})
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	var details *Error
	if err := kv.WithRetryFor(Forever).Delete(ctx, "a"); !errors.As(err, &details) || details.Code != "overloaded" {
		t.Fatal(err)
	}
}

func TestAWriteAvoidsAConnectionThatTheNodeHasClosed(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	kv := clientOf(t, server.URL)
	wantError(t, kv.Delete(ctx, "a"))
	idle := kv.cluster.pool.idle[0]
	server.CloseClientConnections()
	wantError(t, errorOf(idle.reader.Peek(1)), io.EOF)
	wantError(t, kv.Delete(ctx, "a"))
}

func TestIncompleteAnswersAreErrors(t *testing.T) {
	kv := clientOfStub(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, `{"key":"a","value":"1"}`)
	})
	wantError(t, errorOf(kv.Put(ctx, "a", nil)), ErrUnknownOutcome)
	wantError(t, errorOf(kv.Incr(ctx, "a", 1)), ErrUnknownOutcome)
	wantError(t, errorOf(kv.Get(ctx, "a")), ErrUnavailable)
	wantError(t, errorOf(kv.MGet(ctx, "a", "b")), ErrUnavailable)
	wantError(t, lastError(kv.Scan(ctx, Range{})), ErrUnavailable)
}

func lastError[T any](values func(func(T, error) bool)) (last error) {
	for _, err := range values {
		last = err
	}
	return last
}

func TestWrongArgumentsSendNothing(t *testing.T) {
	kv := clientOfStub(t, func(_ http.ResponseWriter, r *http.Request) { t.Error(r.URL) })
	for index, err := range []error{
		errorOf(kv.Put(ctx, "\xff", nil)),
		errorOf(kv.MGet(ctx, "a", "\xff")),
		errorOf(kv.Transaction(ctx, GetItem("\xff"))),
		errorOf(kv.Put(ctx, "a", nil, TTL(0))),
		errorOf(kv.Put(ctx, "a", nil, TTL(60))),
		errorOf(kv.Put(ctx, "a", nil, ExpiresAt(time.Time{}))),
		errorOf(kv.Put(ctx, "a", nil, If(Version("")))),
		errorOf(kv.Put(ctx, "a", nil, If(Absent), If(Present))),
		errorOf(kv.Put(ctx, "a", nil, Min(0))),
		errorOf(kv.Put(ctx, "a", nil, Option{})),
		kv.Batch(ctx, nil, IdempotencyKey("once")),
		errorOf(kv.Expire(ctx, "a", -time.Second)),
		errorOf(kv.Lock(ctx, "a", time.Second)),
		errorOf(kv.Lock(ctx, "a", Forever)),
		errorOf(New(Config{})),
		kv.Delete(ctx, "a", IdempotencyKey("two\nlines")),
		kv.Batch(ctx, []Item{GetItem("a")}),
		kv.Batch(ctx, []Item{IncrItem("a", 1)}),
		kv.Batch(ctx, []Item{DeleteItem("a", If(Present))}),
		kv.WithTimeout(0).Delete(ctx, "a"),
		lastError(kv.Scan(ctx, Range{Limit: -1})),
	} {
		if !errors.Is(err, ErrInvalid) {
			t.Errorf("%d: %v", index, err)
		}
	}
}

func TestASnapshotNeedsAMoment(t *testing.T) {
	wantError(t, errorOf(clientOf(t, realNode(t)).At("").Get(ctx, "a")), ErrInvalid)
}

func TestABatchCannotRequireAValue(t *testing.T) {
	wantError(t, clientOf(t, realNode(t)).Batch(ctx, []Item{DeleteItem("a", IfValue(""))}), ErrInvalid)
}
