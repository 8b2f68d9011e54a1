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
	cancel context.CancelFunc
	// filled is closed when the first state has arrived, and ended when err is set.
	filled, ended chan struct{}
	err           error

	mu          sync.RWMutex
	rows        map[string]Row
	confirmedAt instant
}

// Mirror waits for the rows with a prefix, also while the nodes are unavailable, and then follows their changes. The
// context limits only the wait: the mirror runs until you close it.
func (c *Client) Mirror(ctx context.Context, prefix string) (*Mirror, error) {
	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	m := &Mirror{cancel: cancel, filled: make(chan struct{}), ended: make(chan struct{})}
	go m.follow(c.Watch(running, WatchOptions{Prefix: prefix}))
	select {
	case <-m.filled:
		return m, nil
	case <-m.ended:
		cancel()
		return nil, m.err
	case <-ctx.Done():
		cancel()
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

// Err returns nil while the mirror runs, and then [ErrClosed] or an error that no retry would change.
func (m *Mirror) Err() error {
	select {
	case <-m.ended:
		return m.err
	default:
		return nil
	}
}

// Close ends the watch. The rows stay readable.
func (m *Mirror) Close() {
	m.cancel()
	<-m.ended
}

func (m *Mirror) follow(events iter.Seq2[Event, error]) {
	defer close(m.ended)
	markFilled := sync.OnceFunc(func() { close(m.filled) })
	// Changes go to the state while one arrives, and readers see it only when it is whole.
	target, isWhole := map[string]Row{}, false
	for event, err := range events {
		if m.err = err; errors.Is(err, context.Canceled) {
			m.err = ErrClosed
		}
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
		if isWhole && event.Next != "" && event.WaitingFor == "" {
			m.confirmedAt = thisInstant()
			markFilled()
		}
		m.mu.Unlock()
	}
}
