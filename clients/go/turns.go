package kvstore

import (
	"sync"
	"time"
)

const (
	// A waiter needs a notification and a write to take a lock. It is given twice the duration of the release for them,
	// and yieldMin besides.
	yieldMin = 20 * time.Millisecond
	yieldMax = time.Second
	// A client that has not had to wait for a lock yields only once in this many times the length of the yield.
	yieldsPerRun = 10
)

// turns keep a client that takes a lock in a loop from starving the waiters. It would always be the first to write,
// because they have yet to learn of its release. So it yields: it waits a moment before it writes.
type turns struct {
	mu sync.Mutex
	// byKey has the releases that the waiters may not have noticed yet.
	byKey map[string]*turn
}

// A turn says how an acquisition begins.
type turn struct {
	// yield is the wait before the next write.
	yield time.Duration
	// runBegan is when the client began to take the lock again and again, or zero if others want it too.
	runBegan time.Time
}

// noteRelease records a release, which has taken that long.
func (t *turns) noteRelease(key string, runBegan time.Time, took time.Duration) {
	released := &turn{min(yieldMin+2*took, yieldMax), runBegan}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byKey[key] = released
	time.AfterFunc(released.yield, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.byKey[key] == released {
			delete(t.byKey, key)
		}
	})
}

func (t *turns) next(key string) turn {
	t.mu.Lock()
	defer t.mu.Unlock()
	released := t.byKey[key]
	switch {
	case released == nil:
		return turn{0, now()}
	case now().Sub(released.runBegan) < yieldsPerRun*released.yield:
		return turn{0, released.runBegan}
	}
	return turn{released.yield, now()}
}

// afterWait returns the turn of an acquisition that has waited for another holder. Its yield shrinks with each, so the
// client that has waited longest is the first to write.
func (t turn) afterWait() turn {
	return turn{yield: t.yield / 2}
}
