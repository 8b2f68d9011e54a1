package kvstore

import (
	"bytes"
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
	// An acquisition fails after this many writes that were confirmed too late to be of use.
	lateGrantsMax = 5
	// The value of a lock's key is the name of its holder, a space, and this many random bytes in hexadecimal.
	holderIDBytes = 16
)

var holderID = regexp.MustCompile(fmt.Sprintf(" [0-9a-f]{%d}$", 2*holderIDBytes))

// Lock waits until nobody else holds the key, and takes it. If the process dies, the key is free again after ttl, which
// is at least 2 s. The context limits only the wait: the lease lasts until you release it, or until it is lost.
//
// After an error, a write whose outcome is unknown may keep the key taken for ttl.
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
	a := acquisition{client: c.atLeastQuorum(), schedule: s, waits: waits}
	a.row = Row{Key: key, Value: fmt.Appendf(nil, "%s %x", name, id)}
	ctx, cancel := alsoUntil(ctx, open)
	defer cancel(nil)
	for backoff := firstBackoff; ; backoff = min(2*backoff, longestBackoff) {
		sentAt := now()
		isHeld, err := a.try(ctx, sentAt)
		if isHeld {
			return a.client.startLease(ctx, open, a.row, s, sentAt), nil
		}
		if err == nil {
			sleep(ctx, ctx, mathrand.N(backoff))
		}
		if ended := endOf(ctx); ended != nil && !errors.Is(err, ended) {
			err = errors.Join(ended, err)
		}
		if err != nil {
			return nil, err
		}
	}
}

// An acquisition is the work of taking a lock.
type acquisition struct {
	client   *Client
	schedule schedule
	waits    bool
	// row has a version if the key is known to hold its value.
	row        Row
	lateGrants int
}

// try writes the key once. If the lock is not held afterwards, and there is no error, the caller must try again.
func (a *acquisition) try(ctx context.Context, sentAt time.Time) (isHeld bool, err error) {
	version, err := a.client.Put(ctx, a.row.Key, a.row.Value, If(Unchanged(a.row)), TTL(a.schedule.ttl))
	switch {
	case errors.Is(err, ErrConditionFailed) || errors.Is(err, ErrUnknownOutcome) && ctx.Err() == nil:
		return false, a.inspect(ctx)
	case err != nil:
		return false, err
	}
	a.row.Version = version
	if now().Sub(sentAt) < a.schedule.renewAfter {
		return true, nil
	}
	if a.lateGrants++; a.lateGrants == lateGrantsMax {
		return false, unavailable("the nodes answer too slowly for the lease; use a longer one", nil)
	}
	return false, nil
}

// inspect finds out who holds the key, and waits if that is somebody else. If it is an earlier attempt of this
// acquisition, its time is unknown, so the key must be written again.
func (a *acquisition) inspect(ctx context.Context) error {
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
	case !a.waits:
		return &Error{Kind: ErrConditionFailed, Message: fmt.Sprintf("somebody else holds %q", a.row.Key)}
	}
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
