package kvstore

import (
	"context"
	"errors"
	"iter"
	"maps"
	"sync"
	"time"
)

// A Mirror is a map of the rows with a prefix, which a watch keeps current. It is safe for concurrent use. Do not
// change the bytes of its values.
type Mirror struct {
	cancel context.CancelCauseFunc
	// filled is closed when the first state has arrived, and ended when no further watch will begin.
	filled, ended chan struct{}

	mu          sync.RWMutex
	rows        map[string]Row
	confirmedAt instant
	err         error
}

// Mirror waits for the rows with a prefix, also while the nodes are unavailable, and then follows their changes. The
// context limits only the wait: the mirror runs until you close it.
func (c *Client) Mirror(ctx context.Context, prefix string) (*Mirror, error) {
	running, cancel := alsoUntil(context.WithoutCancel(ctx), c.cluster.untilClosed())
	m := &Mirror{cancel: cancel, filled: make(chan struct{}), ended: make(chan struct{})}
	go m.keep(running, c.Watch(running, WatchOptions{Prefix: prefix}))
	select {
	case <-m.filled:
		return m, nil
	case <-m.ended:
		cancel(ErrClosed)
		return nil, m.Err()
	case <-ctx.Done():
		cancel(ErrClosed)
		return nil, unavailable("the rows of the mirror have not arrived", ctx.Err())
	}
}

// Get returns the row of a key, and reports whether it has a value. Its TTL is that of when it has arrived.
func (m *Mirror) Get(key string) (Row, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	row, ok := m.rows[key]
	return row, ok
}

// Rows returns a copy of the map.
func (m *Mirror) Rows() map[string]Row {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return maps.Clone(m.rows)
}

// Age returns the time since a node has last confirmed the watch, which it does every second. While none does, the
// mirror keeps its rows, and its age grows. After such a gap, the missed changes may still be on their way.
func (m *Mirror) Age() time.Duration {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.confirmedAt.age()
}

// Err returns [ErrClosed] once the mirror has ended. If its watch is refused, as for a revoked token, it tries again
// every second, and Err returns that error until the rows are current again.
func (m *Mirror) Err() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.err
}

// Close ends the watch. The rows stay readable.
func (m *Mirror) Close() {
	m.cancel(ErrClosed)
	<-m.ended
}

// keep starts one watch after the other. Once the mirror is in use, any error may pass, as when a token is replaced.
func (m *Mirror) keep(running context.Context, events iter.Seq2[Event, error]) {
	defer close(m.ended)
	for {
		m.follow(events)
		if !m.isFilled() || errors.Is(m.err, ErrClosed) {
			return
		}
		sleep(running, running, longestBackoff)
	}
}

// follow applies the events of one watch, which ends with an error.
func (m *Mirror) follow(events iter.Seq2[Event, error]) {
	// Changes go to the state while one arrives, and readers see it only when it is whole.
	target, isWhole := map[string]Row{}, false
	for event, err := range events {
		m.mu.Lock()
		switch event.Kind {
		case StateBegin:
			target, isWhole = map[string]Row{}, false
		case StateEnd:
			m.rows, isWhole = target, true
		case Changed:
			target[event.Key] = event.Row
		case Deleted:
			delete(target, event.Key)
		}
		if err != nil {
			m.err = err
		} else if isWhole && event.Next != "" && event.WaitingFor == "" {
			if !m.isFilled() {
				close(m.filled)
			}
			m.confirmedAt, m.err = thisInstant(), nil
		}
		m.mu.Unlock()
	}
}

func (m *Mirror) isFilled() bool {
	select {
	case <-m.filled:
		return true
	default:
		return false
	}
}
