package kvstore

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// A node refuses an X-KV-Until that is over a day ahead. This leaves a minute for the differences between the clocks.
const untilMax = 24*time.Hour - time.Minute

// settlingCodes are the errors that all attempts get alike. Only these say anything about the other attempts.
var settlingCodes = []string{"unmatched", "out_of_bounds", "not_found", "not_an_integer", "overflow"}

// noReceiptCodes are the errors with which a write's idempotency key is refused while a member runs 0.18.0.
var noReceiptCodes = []string{"no_receipts", "unknown_header", "bad_condition"}

// repeats are the attempts of a write with an idempotency key. The nodes apply at most one, and give all the same
// answer. Only the goroutine of the call uses the fields.
type repeats struct {
	key      string
	duration time.Duration
	until    time.Time
	// isInDoubt is true once an attempt may have been applied without the client's knowledge, or may still be.
	isInDoubt bool
}

// needsReceipt reports whether the request is an increment, a conditional write or a transaction that writes, or has
// an idempotency key.
func (r *request) needsReceipt() bool {
	return r.isWrite && (len(r.lockedKeys) > 0 || r.path == "/incr" || r.header.Get(idempotencyHeader) != "")
}

// sendOnce repeats a write like a read, under an idempotency key.
func (c *cluster) sendOnce(ctx context.Context, r *request, l limits) (*answer, error) {
	p := &repeats{key: r.header.Get(idempotencyHeader), duration: untilMax}
	if p.key == "" {
		random := make([]byte, 16)
		if _, err := rand.Read(random); err != nil {
			return nil, fmt.Errorf("kvstore: no random value for an idempotency key: %w", err)
		}
		p.key = hex.EncodeToString(random)
		// The sum of two long durations would overflow.
		p.duration = min(min(l.retryFor, untilMax)+min(l.timeout, untilMax), untilMax)
	}
	repeated := *r
	repeated.repeats = p
	answer, err := c.send(ctx, &repeated, l)
	var failure *Error
	switch {
	case !errors.As(err, &failure):
		return answer, err
	case slices.Contains(noReceiptCodes, failure.Code) && (!p.isInDoubt || l.isForLease()):
		// A member runs a release without receipts, so the write must not be repeated. That of a lease names a version,
		// which only one attempt can find.
		return c.send(ctx, r, l)
	case p.isInDoubt && !slices.Contains(settlingCodes, failure.Code):
		unknown := *failure
		unknown.Kind, unknown.Message = ErrUnknownOutcome, "an attempt has an unknown outcome, and then: "+failure.Message
		return nil, &unknown
	}
	return nil, err
}

// attempt sends the write, and returns [ErrUnavailable] if it is to be sent again. The time limit stays fixed once an
// attempt is in doubt, so that none can outlast that one's receipt. Without repeats, it only sends the write.
func (p *repeats) attempt(r *request, first *node, send func(*request) (*answer, *Error)) (*answer, *Error) {
	if p == nil {
		return send(r)
	}
	if !p.isInDoubt {
		p.until = first.health().clock().Add(p.duration)
	}
	limited := *r
	limited.header = r.header.Clone()
	limited.header.Set(idempotencyHeader, p.key)
	limited.header.Set("X-KV-Until", strconv.FormatInt(p.until.UnixMilli(), 10))
	answer, failure := send(&limited)
	if failure == nil {
		return answer, nil
	}
	p.isInDoubt = p.isInDoubt || failure.isHedged
	if failure.Kind != ErrUnknownOutcome {
		return nil, failure
	}
	// An attempt that is too late is not applied itself.
	p.isInDoubt = p.isInDoubt || failure.Code != "too_late"
	retry := *failure
	retry.Kind = ErrUnavailable
	return nil, &retry
}
