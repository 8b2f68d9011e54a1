package kvstore

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	firstBackoff   = 20 * time.Millisecond
	longestBackoff = time.Second
	// A client may have this many failed retries at once, and then retriesPerSecond.
	retryBurst       = 100
	retriesPerSecond = 10
	// The retries of unavailable keys leave this much of the budget, so that they do not hold up calls for other keys.
	reservedRetries = 50
)

// limits say how long a call may take.
type limits struct {
	timeout, retryFor time.Duration
	// leaseHedgeAfter is above zero for the requests of a lease. They wait in no queue, and are hedged after this time,
	// without a budget and even if they write.
	leaseHedgeAfter time.Duration
	// outlivesCaller lets an attempt that was sent wait for its answer after the context has ended.
	outlivesCaller bool
	// hasAlternative reports whether a write whose dial is overdue can go to another node. It is nil for other requests.
	hasAlternative func() bool
}

func (l limits) isForLease() bool {
	return l.leaseHedgeAfter > 0
}

// send sends a request until it succeeds, or until repeating it would be useless or unsafe.
func (c *cluster) send(ctx context.Context, r *request, l limits) (*answer, error) {
	c.rebalance()
	c.hedges.countCall()
	open, startedAt := c.untilClosed(), now()
	answer, failure := c.attempt(ctx, r, l, startedAt)
	for backoff := firstBackoff; failure != nil; backoff = min(2*backoff, longestBackoff) {
		if failure.Kind != ErrUnavailable || failure.cause == errQueued || contextErr(ctx) != nil {
			return nil, failure
		}
		if err := c.checkCertificates(); err != nil {
			return nil, err
		}
		pause := c.pauseAfter(failure, backoff)
		if now().Sub(startedAt)+pause > l.retryFor || pause > timeLeft(ctx) {
			return nil, failure
		}
		if !sleep(ctx, open, pause) {
			return nil, failure.interruptedBy(ctx)
		}
		if c.budget.take(failure) {
			if answer, failure = c.attempt(ctx, r, l, startedAt); failure == nil || failure.Kind != ErrUnavailable {
				c.budget.giveBack()
			}
		}
	}
	return answer, nil
}

func (c *cluster) attempt(ctx context.Context, r *request, l limits, startedAt time.Time) (*answer, *Error) {
	c.probeSilentNodes()
	leaveQueues := func() {}
	if !l.isForLease() {
		var failure *Error
		if leaveQueues, failure = c.queues.enter(ctx, r, max(l.retryFor, l.timeout)-now().Sub(startedAt)); failure != nil {
			return nil, failure
		}
		defer leaveQueues()
	}
	if err := contextErr(ctx); err != nil {
		return nil, unavailable("the request was not sent", err)
	}
	n, sentAt := c.bestNode(), time.Now()
	defer func() {
		// A caller who leaves before its attempt is overdue must get away from a frozen node too.
		if contextErr(ctx) != nil && n.health().hasStopped(sentAt) && c.hasSeveralNodes() {
			n.probe(c.untilClosed(), probeTimeout, nil)
		}
	}()
	if !r.isWrite {
		return c.race(ctx, n, r, l, leaveQueues)
	}
	// Any write can change its node for as long as it was not sent.
	for movesLeft := len(c.allNodes()) - 1; ; movesLeft-- {
		chosen, failure := c.nodeForWrite(ctx, r, l, leaveQueues)
		if failure != nil {
			return nil, failure
		}
		n = chosen
		ofWrite := l
		if movesLeft > 0 && !l.isForLease() {
			ofWrite.hasAlternative = func() bool { return c.hasHealthyNodeBesides(chosen) }
		}
		answer, failure := r.repeats.attempt(r, n, func(r *request) (*answer, *Error) {
			return c.race(ctx, n, r, ofWrite, leaveQueues)
		})
		if failure == nil || failure.cause != errMovedOn {
			return answer, failure
		}
	}
}

// pauseAfter returns the pause before a retry. Retry-After counts from the last failure of the next node, so one that
// has not refused is tried at once. The random part keeps clients that have failed together from returning together.
func (c *cluster) pauseAfter(failure *Error, backoff time.Duration) time.Duration {
	retryAt := c.bestNode().health().failedAt.Add(failure.RetryAfter)
	return max(0, retryAt.Sub(now())) + rand.N(backoff)
}

// interruptedBy returns a copy of the error that also matches that of the context, if it has ended.
func (e Error) interruptedBy(ctx context.Context) *Error {
	if err := contextErr(ctx); err != nil {
		e.cause = err
	}
	return &e
}

func timeLeft(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return time.Until(deadline)
	}
	return Forever
}

// sleep waits for the pause, and reports whether both contexts have outlasted it.
func sleep(ctx, open context.Context, pause time.Duration) bool {
	select {
	case <-time.After(pause):
	case <-ctx.Done():
	case <-open.Done():
	}
	return ctx.Err() == nil && open.Err() == nil
}

// A retryBudget is a token bucket. Each retry takes a token, and gives it back unless it finds the node unavailable.
type retryBudget struct {
	mu       sync.Mutex
	spent    float64
	filledAt time.Time
}

func (b *retryBudget) take(failure *Error) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := now()
	b.spent = max(0, b.spent-at.Sub(b.filledAt).Seconds()*retriesPerSecond)
	b.filledAt = at
	limit := float64(retryBurst)
	if failure.Code == "damaged" || failure.Code == "unavailable" {
		limit -= reservedRetries
	}
	if b.spent+1 > limit {
		return false
	}
	b.spent++
	return true
}

func (b *retryBudget) giveBack() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.spent--
}
