package kvstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"
)

func hasKeys(m *Mirror, keys ...string) bool {
	return slices.Equal(slices.Sorted(maps.Keys(m.Rows())), keys)
}

func TestAMirrorOutlastsItsContextAndSaysWhatIsWrong(t *testing.T) {
	var isRefused atomic.Bool
	kv := clientOfStub(t, func(w http.ResponseWriter, _ *http.Request) {
		if isRefused.Load() {
			w.WriteHeader(http.StatusForbidden)
		}
		fmt.Fprintln(w, `{"state":"begin"}`+"\n"+`{"key":"a","value":"1"}`+"\n"+`{"state":"end","next":"1"}`)
	})
	waiting, cancel := context.WithCancel(ctx)
	m, closed := must(kv.Mirror(waiting, "")), must(kv.Mirror(ctx, ""))
	cancel()
	closed.Close()
	wantError(t, closed.Err(), ErrClosed)
	for _, want := range []error{ErrRefused, nil, ErrRefused} {
		isRefused.Store(want != nil)
		eventually(t, func() bool { return errors.Is(m.Err(), want) })
	}
	kv.Close()
	await(t, m.ended)
	wantError(t, m.Err(), ErrClosed)
	if row, ok := m.Get("a"); !ok || string(row.Value) != "1" {
		t.Fatal(m.Rows())
	}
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
	waiting, cancel := context.WithCancel(ctx)
	stalling := clientOfStub(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, `{"state":"begin","next":"0"}`)
		w.(http.Flusher).Flush()
		cancel()
		hang(r)
	})
	wantError(t, errorOf(stalling.Mirror(waiting, "")), ErrUnavailable, context.Canceled)
}
