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
	// hedgeAfter is the wait before a further node is asked. Four attempts fit between renewAfter and cancelAfter.
	hedgeAfter time.Duration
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
	token  string
	guard  Item
	ctx    context.Context
	cancel context.CancelCauseFunc
	// renewing is closed when the renewals have ended. Until then, only they use the claim.
	renewing chan struct{}
	claim    *claim
	// runBegan is that of the acquisition's turn.
	runBegan time.Time

	mu sync.Mutex
	// release is the deletion that is under way or has settled the lease, if any.
	release *release
}

type release struct {
	// done is closed when err is set.
	done chan struct{}
	err  error
}

// A leaseKey marks the contexts that derive from that of a lease.
type leaseKey struct{ *Lease }

// startLease begins to renew a row whose request was sent at since.
func (c *Client) startLease(ctx, open context.Context, row Row, s schedule, since instant) *Lease {
	l := &Lease{token: row.Version, claim: c.newClaim(row, s), renewing: make(chan struct{})}
	l.guard = GetItem(row.Key, IfValue(string(row.Value)))
	l.ctx, l.cancel = alsoUntil(context.WithValue(context.WithoutCancel(ctx), leaseKey{l}, true), open)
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

// Guard returns an item that lets a transaction apply only while this lease holds its key, across all renewals.
// Otherwise the transaction fails with [ErrConditionFailed].
func (l *Lease) Guard() Item {
	return l.guard
}

// Release cancels the lease's context and deletes its key, so end your work first. It returns [ErrLeaseLost] if the
// lease was lost before. Further calls return the same result, or try again after any other error.
//
// The context limits only the wait: the deletion goes on in the background. It may be that of the lease itself.
func (l *Lease) Release(ctx context.Context) error {
	if ctx.Value(leaseKey{l}) != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), timeLeft(ctx))
		defer cancel()
	}
	l.cancel(nil)
	err := l.startRelease().wait(ctx)
	if cause := context.Cause(l.ctx); errors.Is(cause, ErrLeaseLost) {
		return cause
	}
	return err
}

func (l *Lease) startRelease() *release {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.release != nil {
		return l.release
	}
	r, cluster := &release{done: make(chan struct{})}, l.claim.client.cluster
	l.release = r
	open := cluster.untilClosed()
	go func() {
		defer close(r.done)
		<-l.renewing
		startedAt := time.Now()
		if r.err = l.claim.delete(open); r.err == nil {
			cluster.turns.noteRelease(l.claim.row.Key, l.runBegan, time.Since(startedAt))
		} else if !errors.Is(r.err, ErrLeaseLost) {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.release = nil
		}
	}()
	return r
}

func (r *release) wait(ctx context.Context) error {
	select {
	case <-r.done:
	case <-ctx.Done():
	}
	// If both have ended, the result counts.
	select {
	case <-r.done:
		return r.err
	default:
		return &Error{Kind: ErrUnknownOutcome, Message: "the release goes on in the background", cause: ctx.Err()}
	}
}

// keep renews the lease until its context ends.
func (l *Lease) keep(since instant) {
	defer close(l.renewing)
	for since.awaitAge(l.ctx, l.claim.schedule.renewAfter) {
		var err error
		if since, err = l.renew(since); err != nil {
			l.cancel(err)
		}
	}
}

// renew returns when the request that has renewed the lease was sent. The one before it was sent at since.
func (l *Lease) renew(since instant) (sentAt instant, err error) {
	c := l.claim
	late := fmt.Errorf("%w: %q was not renewed in time", ErrLeaseLost, c.row.Key)
	if since.age() >= c.schedule.cancelAfter {
		return since, fmt.Errorf("%w: this process was stopped, or its clock has jumped", late)
	}
	ctx, cancel := context.WithCancel(l.ctx)
	defer cancel()
	go func() {
		since.awaitAge(ctx, c.schedule.cancelAfter)
		cancel()
	}()
	err = c.whileHeld(ctx, func(options ...Option) error {
		sentAt = thisInstant()
		version, err := c.client.Put(ctx, c.row.Key, c.row.Value, append(options, TTL(c.schedule.ttl))...)
		if err == nil {
			c.row.Version = version
		}
		return err
	})
	switch {
	case errors.Is(err, ErrLeaseLost):
		return since, err
	case err != nil:
		return since, fmt.Errorf("%w: %v", late, err)
	case since.age() >= c.schedule.cancelAfter:
		return since, fmt.Errorf("%w: the answer came too late", late)
	}
	return sentAt, nil
}

// A claim writes a key for as long as it holds the value of one acquisition.
type claim struct {
	// client does not retry, and waits in no queue.
	client   *Client
	schedule schedule
	// row has the version with which the key was last written or read, or none if that is in doubt.
	row Row
	// mayBeDeleted is true if a deletion may have been applied.
	mayBeDeleted bool
}

func (c *Client) newClaim(row Row, s schedule) *claim {
	client := *c
	client.limits = limits{timeout: c.limits.timeout, leaseHedgeAfter: s.hedgeAfter}
	return &claim{client: &client, schedule: s, row: row}
}

// delete tries to delete the key until open ends, or until it has expired.
func (c *claim) delete(open context.Context) error {
	ctx, cancel := context.WithTimeout(open, c.schedule.ttl)
	defer cancel()
	err := c.whileHeld(ctx, func(options ...Option) error {
		err := c.client.Delete(ctx, c.row.Key, options...)
		var failure *Error
		if errors.As(err, &failure) && (failure.Kind == ErrUnknownOutcome || failure.isHedged) {
			c.mayBeDeleted = true
		}
		return err
	})
	if c.mayBeDeleted && errors.Is(err, ErrLeaseLost) {
		return nil
	}
	return err
}

// whileHeld repeats a write until it succeeds, the key is somebody else's, or the context ends. In the last case, it
// returns the last error that is not due to that.
func (c *claim) whileHeld(ctx context.Context, write func(...Option) error) error {
	var last error
	for backoff := firstBackoff; ; backoff = min(2*backoff, longestBackoff, c.schedule.hedgeAfter) {
		err := c.findVersion(ctx)
		if err == nil {
			err = write(If(Unchanged(c.row)))
		}
		if err == nil || errors.Is(err, ErrLeaseLost) {
			return err
		}
		// An earlier write whose outcome is unknown may have given the key another version.
		if errors.Is(err, ErrConditionFailed) {
			c.row.Version = ""
		}
		if last == nil || ctx.Err() == nil {
			last = err
		}
		if !sleep(ctx, ctx, rand.N(backoff)) {
			return last
		}
	}
}

// findVersion reads the key if its version is in doubt.
func (c *claim) findVersion(ctx context.Context) error {
	if c.row.Version != "" {
		return nil
	}
	found, err := c.client.Get(ctx, c.row.Key)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	if !bytes.Equal(found.Value, c.row.Value) {
		return fmt.Errorf("%w: %q has expired, or somebody else has written it", ErrLeaseLost, c.row.Key)
	}
	c.row = found
	return nil
}
