package kvstore

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"testing"
	"time"
)

func hasKeys(m *Mirror, keys ...string) bool {
	return slices.Equal(slices.Sorted(maps.Keys(m.Rows())), keys)
}

func TestAMirrorFollowsItsPrefix(t *testing.T) {
	kv, prefix := clientOf(t, realNode(t)), newKey(t)
	must(kv.Put(ctx, prefix+"a", []byte("1")))
	waiting, cancel := context.WithCancel(ctx)
	m := must(kv.Mirror(waiting, prefix))
	cancel()
	if row, ok := m.Get(prefix + "a"); !ok || string(row.Value) != "1" {
		t.Fatal(m.Rows())
	}
	wantError(t, kv.Batch(ctx, []Item{DeleteItem(prefix + "a"), PutItem(prefix+"b", nil)}))
	eventually(t, func() bool { return hasKeys(m, prefix+"b") })
	wantError(t, m.Err())
	m.Close()
	wantError(t, m.Err(), ErrClosed)
}

func TestAMirrorKeepsItsRowsAndAgesUntilANewStateIsWhole(t *testing.T) {
	events := make(chan Event)
	m := &Mirror{filled: make(chan struct{}), ended: make(chan struct{})}
	go m.follow(func(yield func(Event, error) bool) {
		for event := range events {
			yield(event, nil)
		}
	})
	defer close(events)
	send := func(some ...Event) {
		// Once the last has been taken, the others have been applied.
		for _, event := range append(some, Event{Kind: Interrupted}) {
			events <- event
		}
	}
	begin, end := Event{Kind: StateBegin, Next: "0"}, Event{Kind: StateEnd, Next: "1"}
	send(begin, Event{Kind: Changed, Row: Row{Key: "old"}}, end)
	skip(time.Hour)
	send(Event{Kind: Checkpoint, Next: "1", WaitingFor: "db2"})
	send(begin, Event{Kind: Changed, Row: Row{Key: "new"}}, Event{Kind: Checkpoint, Next: "0"})
	if !hasKeys(m, "old") || m.Age() < time.Hour {
		t.Fatal(m.Rows(), m.Age())
	}
	send(end)
	if !hasKeys(m, "new") || m.Age() >= time.Hour {
		t.Fatal(m.Rows(), m.Age())
	}
}

func TestAMirrorFailsIfItsRowsDoNotArrive(t *testing.T) {
	refusing := clientOfStub(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	wantError(t, errorOf(refusing.Mirror(ctx, "")), ErrRefused)

	waiting, cancel := context.WithCancel(ctx)
	stalling := clientOfStub(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, `{"state":"begin","next":"0"}`)
		w.(http.Flusher).Flush()
		cancel()
		hang(r)
	})
	wantError(t, errorOf(stalling.Mirror(waiting, "")), ErrUnavailable, context.Canceled)
}
