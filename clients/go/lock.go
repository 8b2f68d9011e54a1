package kvstore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"regexp"
	"time"
)

const (
	// An acquisition fails after this many writes in a row that were confirmed too late to be of use.
	lateGrantsMax = 5
	// The value of a lock's key is the name of its holder, a space, and this many random bytes in hexadecimal.
	holderIDBytes = 16
)

var holderID = regexp.MustCompile(fmt.Sprintf(" [0-9a-f]{%d}$", 2*holderIDBytes))

// Lock waits until nobody else holds the key, and takes it. If the process dies, the key is free again after ttl, which
// is at least 2 s. The context limits only the wait: the lease lasts until you release it, or until it is lost.
//
// It also waits while the nodes are unavailable. If it fails after a write that may have taken the key, it deletes the
// key in the background.
func (c *Client) Lock(ctx context.Context, key string, ttl time.Duration) (*Lease, error) {
	return c.Campaign(ctx, key, processName(), ttl)
}

// TryLock is like [Client.Lock], but fails with [ErrConditionFailed] if somebody else holds the key.
func (c *Client) TryLock(ctx context.Context, key string, ttl time.Duration) (*Lease, error) {
	s, err := scheduleOf(ttl)
	if err != nil {
		return nil, err
	}
	return c.acquire(ctx, key, processName(), s, false)
}

// Campaign is like [Client.Lock], and publishes a name for [Client.Leader], such as the candidate's address. The lease
// is one term. To lead again after it has ended, release it and campaign again.
func (c *Client) Campaign(ctx context.Context, key, name string, ttl time.Duration) (*Lease, error) {
	s, err := scheduleOf(ttl)
	if err != nil {
		return nil, err
	}
	return c.acquire(ctx, key, name, s, true)
}

// Leader returns the name of the candidate that holds the key. If none does, the error is [ErrNotFound].
func (c *Client) Leader(ctx context.Context, key string) (string, error) {
	row, err := c.atLeastQuorum().Get(ctx, key)
	return holderID.ReplaceAllString(string(row.Value), ""), err
}

func processName() string {
	// The name is only for people, so it can do without the host.
	host, _ := os.Hostname()
	return fmt.Sprintf("%s:%d", host, os.Getpid())
}

func (c *Client) acquire(ctx context.Context, key, name string, s schedule, waits bool) (*Lease, error) {
	id := make([]byte, holderIDBytes)
	if _, err := rand.Read(id); err != nil {
		return nil, fmt.Errorf("kvstore: no random value for the lock: %w", err)
	}
	open := c.cluster.untilClosed()
	a := acquisition{client: c.atLeastQuorum(), schedule: s, waits: waits, turn: c.cluster.turns.next(key)}
	a.row = Row{Key: key, Value: fmt.Appendf(nil, "%s %x", name, id)}
	ctx, cancel := alsoUntil(ctx, open)
	defer cancel(nil)
	sentAt, err := a.run(ctx)
	if err != nil {
		a.abandon()
		return nil, err
	}
	lease := a.client.startLease(ctx, open, a.row, s, sentAt)
	lease.runBegan = a.turn.runBegan
	return lease, nil
}

// An acquisition is the work of taking a lock.
type acquisition struct {
	client   *Client
	schedule schedule
	waits    bool
	turn     turn
	// row has a version if the key is known to hold its value.
	row Row
	// mayHold is true once a write may have been applied.
	mayHold bool
	// writing is closed when the last write has ended.
	writing chan struct{}
	// otherVersion is the last that was found with the value of somebody else.
	otherVersion string
	// backoff bounds the pause before the next write. It grows while the writes make no progress.
	backoff    time.Duration
	lateGrants int
}

// run takes the lock, and returns when the write was sent.
func (a *acquisition) run(ctx context.Context) (instant, error) {
	var outage error
	for {
		if a.waits && a.row.Version == "" {
			sleep(ctx, ctx, a.turn.yield)
		}
		sleep(ctx, ctx, mathrand.N(a.backoff+1))
		if ended := endOf(ctx); ended != nil {
			return instant{}, errors.Join(ended, outage)
		}
		a.backoff = min(max(2*a.backoff, firstBackoff), longestBackoff)
		sentAt := thisInstant()
		isHeld, err := a.try(ctx, sentAt)
		switch ended := endOf(ctx); {
		case isHeld:
			return sentAt, nil
		case ended != nil:
			return instant{}, errors.Join(ended, cmp.Or(outage, err))
		case a.lateGrants == lateGrantsMax:
			return instant{}, unavailable("the nodes answer too slowly for the lease; use a longer one", nil)
		case err != nil && !a.waitsAfter(err):
			return instant{}, err
		}
		outage = err
	}
}

func (a *acquisition) waitsAfter(err error) bool {
	return a.waits && errors.Is(err, ErrUnavailable) && a.client.cluster.checkCertificates() == nil
}

// try writes the key once. If the lock is not held afterwards, and there is no error, the caller must try again.
func (a *acquisition) try(ctx context.Context, sentAt instant) (isHeld bool, err error) {
	version, err := a.write(ctx)
	a.mayHold = a.mayHold || err == nil || errors.Is(err, ErrUnknownOutcome)
	if err != nil {
		a.lateGrants = 0
		return false, a.afterFailure(ctx, err)
	}
	a.row.Version = version
	if sentAt.age() < a.schedule.renewAfter {
		return true, nil
	}
	a.lateGrants++
	return false, nil
}

// write returns when the context ends, but lets an attempt that was sent wait for its answer. Only after that answer
// can a read tell whether the key was taken.
func (a *acquisition) write(ctx context.Context) (string, error) {
	client, row, done := *a.client, a.row, make(chan struct{})
	client.limits.outlivesCaller = true
	a.writing = done
	var version string
	var err error
	go func() {
		defer close(done)
		version, err = client.Put(ctx, row.Key, row.Value, If(Unchanged(row)), TTL(a.schedule.ttl))
	}()
	select {
	case <-done:
		return version, err
	case <-ctx.Done():
		return "", &Error{Kind: ErrUnknownOutcome, Message: "no answer to the write of the lock", cause: ctx.Err()}
	}
}

// abandon deletes the key in the background, if it holds the value of this acquisition.
func (a *acquisition) abandon() {
	if !a.mayHold {
		return
	}
	open := a.client.cluster.untilClosed()
	go func() {
		<-a.writing
		// If this fails, the key expires.
		_ = a.client.newClaim(Row{Key: a.row.Key, Value: a.row.Value}, a.schedule).delete(open)
	}()
}

// afterFailure finds out who holds the key, and waits if that is somebody else. If it is an earlier attempt of this
// acquisition, its time is unknown, so the key must be written again.
func (a *acquisition) afterFailure(ctx context.Context, err error) error {
	var failure *Error
	isUnmet := errors.As(err, &failure) && failure.Kind == ErrConditionFailed
	switch {
	case isUnmet && !a.mayHold:
		return a.waitFor(ctx, failure.version)
	case !isUnmet && !errors.Is(err, ErrUnknownOutcome) || ctx.Err() != nil:
		return err
	}
	found, err := a.client.Get(ctx, a.row.Key)
	a.row.Version = ""
	switch {
	case errors.Is(err, ErrNotFound):
		return nil
	case err != nil:
		return err
	case bytes.Equal(found.Value, a.row.Value):
		a.row = found
		return nil
	}
	return a.waitFor(ctx, found.Version)
}

// waitFor waits for the release by another holder, whose value has this version.
func (a *acquisition) waitFor(ctx context.Context, version string) error {
	if !a.waits {
		return &Error{Kind: ErrConditionFailed, Message: fmt.Sprintf("somebody else holds %q", a.row.Key)}
	}
	// A watch ends at once on a replica that has missed the holder's write. Only then is there a reason to pause.
	if version != a.otherVersion {
		a.otherVersion, a.backoff = version, 0
	}
	a.turn = a.turn.afterWait()
	return a.client.waitUntilAbsent(ctx, a.row.Key)
}

func (c *Client) waitUntilAbsent(ctx context.Context, key string) error {
	isPresent := false
	for event, err := range c.Watch(ctx, WatchOptions{Key: key}) {
		if err != nil || event.Kind == Deleted || event.Kind == StateEnd && !isPresent {
			return err
		}
		isPresent = event.Kind == Changed || isPresent && event.Kind != StateBegin
	}
	return nil
}
