package kvstore

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// concurrentRequests also limits the connections in use.
	concurrentRequests = 64
	// With this many conditional writes of a key under way, the next is waiting at the node when the key becomes free.
	writesPerKey = 8
	// A node commits the transactions that wait for a key together, so more of them are sent.
	transactionsPerKey = concurrentRequests / 2
)

var errQueued = errors.New("it has waited too long behind others of this client")

// A semaphore has an element for each request under way.
type semaphore chan struct{}

func (s semaphore) tryAcquire() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

func (s semaphore) acquire(ctx context.Context, giveUpAt time.Time) error {
	if s.tryAcquire() {
		return nil
	}
	select {
	case s <- struct{}{}:
		return nil
	case <-time.After(time.Until(giveUpAt)):
		return errQueued
	case <-ctx.Done():
		return ctx.Err()
	}
}

// queues limit the requests under way, in all and for each key. The transactions and conditional writes of one key
// take turns in the cluster. Sent all at once, they would take every connection, and time out in the node.
type queues struct {
	all semaphore
	// expiredAt is when a request has last waited too long.
	expiredAt atomic.Pointer[time.Time]

	mu    sync.Mutex
	byKey map[queueID]*keyQueue
}

// A key has one queue for its transactions and one for its conditional writes, which differ in their limits.
type queueID struct {
	key   string
	limit int
}

type keyQueue struct {
	id    queueID
	turns semaphore
	// requests counts those that are under way or waiting.
	requests int
}

func newQueues() *queues {
	return &queues{all: make(semaphore, concurrentRequests), byKey: map[queueID]*keyQueue{}}
}

// waitMax returns half of the time that a caller has left. A request that is sent later would make the node work for a
// caller who leaves before the answer. While requests expire in the queues, it returns a quarter, because an overloaded
// node takes half of the deadline for its answers.
func (q *queues) waitMax(ctx context.Context) time.Duration {
	left := timeLeft(ctx)
	if at := q.expiredAt.Load(); at != nil && now().Sub(*at) < left {
		return left / 4
	}
	return left / 2
}

// enter waits until a request may be sent. Further calls of leave do nothing.
func (q *queues) enter(ctx context.Context, r *request, timeout time.Duration) (leave func(), failure *Error) {
	giveUpAt := time.Now().Add(min(timeout, q.waitMax(ctx)))
	joined := q.join(r)
	var held []semaphore
	var hasLeft atomic.Bool
	leave = func() {
		if hasLeft.Swap(true) {
			return
		}
		for _, s := range held {
			<-s
		}
		q.part(joined)
	}
	// The keys come first, so that a request takes no connection while it waits for a key. It waits only in the longest
	// of their queues, so that it holds up no other key meanwhile.
	awaited := []semaphore{q.all}
	if len(joined) > 0 {
		awaited = []semaphore{joined[0].turns, q.all}
	}
	for _, s := range awaited {
		if err := s.acquire(ctx, giveUpAt); err != nil {
			if at := now(); err == errQueued {
				q.expiredAt.Store(&at)
			}
			leave()
			return nil, unavailable("the request was not sent", err)
		}
		held = append(held, s)
	}
	for index, queue := range joined {
		if index > 0 && queue.turns.tryAcquire() {
			held = append(held, queue.turns)
		}
	}
	return leave, nil
}

// join counts a request in the queues of its keys, and returns them, the longest first.
func (q *queues) join(r *request) []*keyQueue {
	if len(r.lockedKeys) == 0 {
		return nil
	}
	limit := writesPerKey
	if r.path == "/txn" {
		limit = transactionsPerKey
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	var joined []*keyQueue
	for _, key := range slices.Compact(slices.Sorted(slices.Values(r.lockedKeys))) {
		id := queueID{key, limit}
		if q.byKey[id] == nil {
			q.byKey[id] = &keyQueue{id: id, turns: make(semaphore, limit)}
		}
		q.byKey[id].requests++
		joined = append(joined, q.byKey[id])
	}
	slices.SortStableFunc(joined, func(a, b *keyQueue) int { return b.requests - a.requests })
	return joined
}

func (q *queues) part(joined []*keyQueue) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, queue := range joined {
		if queue.requests--; queue.requests == 0 {
			delete(q.byKey, queue.id)
		}
	}
}
