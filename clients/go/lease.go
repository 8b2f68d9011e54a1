package kvstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// A lease has the schedule of the command "kvstore lock".
const (
	leaseTTLMin = 2 * time.Second
	// The node that computes an expiry may be behind the others by this much, and the one that grants the lock to the
	// next holder may be ahead by as much.
	clockSkewMax = 500 * time.Millisecond
	stopMargin   = 200 * time.Millisecond
	// graceMax is the longest time that a holder gets to end its work.
	graceMax = 10 * time.Second
)

// A schedule divides the time to live of a lease. Its times count from sending the request that has set that time.
type schedule struct {
	ttl, renewAfter, cancelAfter time.Duration
	// timeout is the wait for one node. Four attempts fit between renewAfter and cancelAfter.
	timeout time.Duration
}

func scheduleOf(ttl time.Duration) (schedule, error) {
	if ttl < leaseTTLMin || ttl == Forever {
		return schedule{}, invalid("a lease must last at least %v and must end, but got %v", leaseTTLMin, ttl)
	}
	// A hundredth allows for a slow local clock.
	usable := ttl - 2*clockSkewMax - ttl/100 - stopMargin
	return schedule{ttl, usable / 4, usable - min(graceMax, usable/4), usable / 8}, nil
}

// A Lease is a lock that is held, or one term of a leader. It is renewed until it is released or lost.
type Lease struct {
	// client makes one attempt for each call, and waits in no queue.
	client   *Client
	schedule schedule
	token    string
	ctx      context.Context
	cancel   context.CancelCauseFunc
	release  sync.Once
	result   error
	// renewing is closed when the renewals have ended. Until then, only they use row.
	renewing chan struct{}
	// row is the key as the lease has last written or read it.
	row Row
}

// startLease begins to renew a row whose request was sent at since.
func (c *Client) startLease(ctx, open context.Context, row Row, s schedule, since time.Time) *Lease {
	client := *c
	client.limits = limits{timeout: min(c.limits.timeout, s.timeout), skipsQueues: true}
	l := &Lease{client: &client, schedule: s, token: row.Version, row: row, renewing: make(chan struct{})}
	l.ctx, l.cancel = alsoUntil(context.WithoutCancel(ctx), open)
	go l.keep(since)
	return l
}

// Context returns the context for the work that the lease protects. It is cancelled before the lease can have run out,
// and stays so. Its [context.Cause] is then [ErrLeaseLost], or [ErrClosed] after [Client.Close].
func (l *Lease) Context() context.Context {
	return l.ctx
}

// Token returns the fencing token, which is the version of the acquisition. Later holders have greater ones, also when
// compared as text. A resource that refuses tokens below one that it has seen is safe from a holder that was paused.
func (l *Lease) Token() string {
	return l.token
}

// Release cancels the lease's context and deletes its key, so end your work first. It returns [ErrLeaseLost] if the
// lease was lost before. After any other error, the key expires by itself. Further calls return the same result.
func (l *Lease) Release(ctx context.Context) error {
	l.release.Do(func() {
		l.cancel(nil)
		<-l.renewing
		ctx, cancel := context.WithTimeout(ctx, l.schedule.ttl)
		defer cancel()
		l.result = l.delete(ctx)
		if cause := context.Cause(l.ctx); errors.Is(cause, ErrLeaseLost) {
			l.result = cause
		}
	})
	return l.result
}

func (l *Lease) delete(ctx context.Context) error {
	mayBeDeleted := false
	err := l.whileHeld(ctx, func(held Option) error {
		err := l.client.Delete(ctx, l.row.Key, held)
		mayBeDeleted = mayBeDeleted || errors.Is(err, ErrUnknownOutcome)
		return err
	})
	if mayBeDeleted && errors.Is(err, ErrLeaseLost) {
		return nil
	}
	return err
}

// keep renews the lease until its context ends.
func (l *Lease) keep(since time.Time) {
	defer close(l.renewing)
	until := func(after time.Duration) time.Duration { return since.Add(after).Sub(now()) }
	late := fmt.Errorf("%w: %q was not renewed in time", ErrLeaseLost, l.row.Key)
	deadline := time.AfterFunc(until(l.schedule.cancelAfter), func() { l.cancel(late) })
	defer deadline.Stop()
	for sleep(l.ctx, l.ctx, until(l.schedule.renewAfter)) {
		var sentAt time.Time
		err := l.whileHeld(l.ctx, func(held Option) error {
			sentAt = now()
			version, err := l.client.Put(l.ctx, l.row.Key, l.row.Value, held, TTL(l.schedule.ttl))
			if err == nil {
				l.row.Version = version
			}
			return err
		})
		if err == nil && until(l.schedule.cancelAfter) <= 0 {
			err = late
		}
		if err != nil {
			l.cancel(err)
			return
		}
		since = sentAt
		deadline.Reset(until(l.schedule.cancelAfter))
	}
}

// whileHeld repeats a write of the lease's key until it succeeds, the key is somebody else's, or the context ends.
func (l *Lease) whileHeld(ctx context.Context, write func(held Option) error) error {
	for backoff := firstBackoff; ; backoff = min(2*backoff, longestBackoff, l.schedule.timeout) {
		err := write(If(Unchanged(l.row)))
		if err == nil {
			return nil
		}
		// An earlier attempt whose outcome is unknown may have given the key another version.
		if errors.Is(err, ErrConditionFailed) {
			var found Row
			if found, err = l.client.Get(ctx, l.row.Key); err == nil && bytes.Equal(found.Value, l.row.Value) {
				l.row = found
			} else if err == nil || errors.Is(err, ErrNotFound) {
				return fmt.Errorf("%w: %q has expired, or somebody else has written it", ErrLeaseLost, l.row.Key)
			}
		}
		if !sleep(ctx, ctx, rand.N(backoff)) {
			return errors.Join(err, ctx.Err())
		}
	}
}
