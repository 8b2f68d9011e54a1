package kvstore

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// errTimeout is the cause if a node takes longer than the client's own timeout.
var errTimeout = errors.New("timed out")

// A node is one server of the cluster. It makes single attempts of requests.
type node struct {
	endpoint
	header    http.Header
	pool      *pool
	isRemoved atomic.Bool

	mu    sync.Mutex
	state health
}

type health struct {
	answers  uint64
	failedAt time.Time
	// isSilent is true if a request has got no answer, and neither has any since.
	isSilent bool
	// isProbed is true while a request to /ready is under way.
	isProbed bool
	// untrusted is the error of the last attempt to connect, if that has rejected the node's certificate.
	untrusted *Error
}

func (h health) isBetterThan(other health) bool {
	if h.isSilent != other.isSilent {
		return other.isSilent
	}
	if !h.isSilent && h.isProbed != other.isProbed {
		return other.isProbed
	}
	return h.failedAt.Before(other.failedAt)
}

func (n *node) health() health {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.state
}

func (n *node) update(change func(*health)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change(&n.state)
}

func (n *node) markAnswered() {
	n.update(func(h *health) { h.answers, h.isSilent, h.untrusted = h.answers+1, false, nil })
}

// markFailed ranks the node behind those that have failed before.
func (n *node) markFailed() {
	n.update(func(h *health) { h.failedAt = now() })
}

// send makes one attempt of a request. An answer that is no success becomes an error.
func (n *node) send(ctx context.Context, r *request, timeout time.Duration) (*answer, *Error) {
	answersBefore := n.health().answers
	c := n.pool.take(n)
	if c == nil {
		var failure *Error
		if c, failure = n.connect(ctx, timeout); failure != nil {
			return nil, failure
		}
	}
	if ctx.Err() != nil {
		n.pool.put(n, c)
		return nil, unavailable("the request was not sent", ctx.Err())
	}
	answer, err := n.exchange(ctx, c, r, timeout)
	if err != nil {
		return nil, unanswered(r, "no answer from "+n.host, n.recordSilence(ctx, err, answersBefore))
	}
	n.markAnswered()
	if answer.status == http.StatusOK {
		return answer, nil
	}
	failure := answer.failure(r.isWrite)
	if isNodeFailure(failure) {
		n.markFailed()
	}
	return nil, failure
}

// exchange sends a request and reads its answer. Then it returns the connection to the pool, or resets it.
func (n *node) exchange(ctx context.Context, c *conn, r *request, timeout time.Duration) (*answer, error) {
	stop := context.AfterFunc(ctx, c.reset)
	response, err := c.send(r.toHTTP(n.host, n.header), timeout)
	var answer *answer
	if err == nil {
		answer, err = readAnswer(response)
	}
	if stop() && err == nil && !response.Close {
		n.pool.put(n, c)
	} else {
		c.reset()
	}
	return answer, err
}

func (n *node) connect(ctx context.Context, timeout time.Duration) (*conn, *Error) {
	answersBefore := n.health().answers
	c, err := dial(ctx, n.address, n.tls, timeout)
	if err == nil {
		return c, nil
	}
	failure := unavailable("cannot connect to "+n.host, n.recordSilence(ctx, err, answersBefore))
	var untrusted *Error
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		untrusted = failure
	}
	n.update(func(h *health) { h.untrusted = untrusted })
	return nil, failure
}

// recordSilence notes that an attempt has got no answer, unless its caller has given up. It returns the cause.
func (n *node) recordSilence(ctx context.Context, err error, answersBefore uint64) error {
	if ended := contextErr(ctx); ended != nil {
		return ended
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = errTimeout
	}
	n.markFailed()
	// An overloaded node leaves single requests unanswered while it serves others.
	if err != errTimeout || n.health().answers == answersBefore {
		n.update(func(h *health) { h.isSilent = true })
		// After a reboot of the node's host, each idle connection would fail a write.
		n.pool.closeIdleOf(n)
	}
	return err
}

// contextErr is like ctx.Err, but does not wait for the context's timer, which that of a dial may precede.
func contextErr(ctx context.Context) error {
	if deadline, ok := ctx.Deadline(); ok && ctx.Err() == nil && time.Until(deadline) <= 0 {
		return context.DeadlineExceeded
	}
	return ctx.Err()
}

// probe asks in the background whether the node is ready, unless that question is under way. Meanwhile, other nodes
// are preferred. The channel is closed when the probe has ended.
func (n *node) probe(ctx context.Context, timeout time.Duration, onReady func()) <-chan struct{} {
	done := make(chan struct{})
	var wasProbed bool
	n.update(func(h *health) { wasProbed, h.isProbed = h.isProbed, true })
	if wasProbed {
		close(done)
		return done
	}
	go func() {
		defer close(done)
		defer n.update(func(h *health) { h.isProbed = false })
		if _, failure := n.send(ctx, &request{path: "/ready"}, timeout); failure == nil && onReady != nil {
			onReady()
		}
	}()
	return done
}
