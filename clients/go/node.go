package kvstore

import (
	"context"
	"crypto/tls"
	"errors"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// An attempt is overdue once it has waited this long for the head of its response, the dial included.
	overdueAfter = 300 * time.Millisecond
	// A node that has answered within this time is not silent. An overloaded one leaves single requests unanswered.
	silentAfter = overdueAfter / 2
)

var (
	// errTimeout is the cause if a node takes longer than the client's own timeout.
	errTimeout = errors.New("timed out")
	// errMovedOn is the cause if a write stops waiting for its connection, in order to go to another node.
	errMovedOn = errors.New("it is overdue")
)

// A node is one server of the cluster. It makes single attempts of requests.
type node struct {
	endpoint
	config    *Config
	pool      *pool
	isRemoved atomic.Bool
	// firstAddress is the index of the address of the node's name with which a dial begins.
	firstAddress atomic.Uint32

	mu    sync.Mutex
	state health
	// awaited has the attempts that wait for the head of their response, the oldest first. Watches are left out.
	awaited []*attempt
}

type health struct {
	answeredAt, failedAt, probedAt time.Time
	// date is the header Date of the last answer.
	date string
	// isOverdue is true while an overdue attempt is under way.
	isOverdue bool
	// isSilent is true if an attempt has failed without an answer, or was given up when it was overdue, until the next
	// answer.
	isSilent bool
	// isProbed is true while a request to /ready is under way in the background.
	isProbed bool
	// untrusted is the error of the last attempt to connect, if that has rejected the node's certificate.
	untrusted *Error
}

func (h health) isBetterThan(other health) bool {
	switch {
	case h.isSilent != other.isSilent:
		return other.isSilent
	case !h.isSilent && h.isOverdue != other.isOverdue:
		return other.isOverdue
	case !h.isSilent && h.isProbed != other.isProbed:
		return other.isProbed
	}
	return h.failedAt.Before(other.failedAt)
}

func (h health) hasAnswered() bool {
	return !h.answeredAt.IsZero()
}

// clock returns the node's time, up to a second ahead. Only if a proxy removes Date is it this machine's time.
func (h health) clock() time.Time {
	date, err := http.ParseTime(h.date)
	if err != nil {
		return time.Now()
	}
	return date.Add(time.Second + time.Since(h.answeredAt))
}

func (h health) isDoubtful() bool {
	return h.isSilent || h.isOverdue
}

// hasStopped reports whether the node has answered nothing since that time, or nothing lately.
func (h health) hasStopped(since time.Time) bool {
	return h.answeredAt.Before(since) || time.Since(h.answeredAt) >= silentAfter
}

func (n *node) health() health {
	n.mu.Lock()
	defer n.mu.Unlock()
	h := n.state
	h.isOverdue = len(n.awaited) > 0 && n.awaited[0].isOverdue()
	return h
}

func (n *node) update(change func(*health)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	change(&n.state)
}

// markFailed ranks the node behind those that have failed before.
func (n *node) markFailed() {
	n.update(func(h *health) { h.failedAt = now() })
}

// An attempt is one request to one node.
type attempt struct {
	node      *node
	request   *request
	limits    limits
	startedAt time.Time
	// wasSilent is true if the node was silent when the attempt began.
	wasSilent bool
	// hasDialed is true if the attempt has had to wait for a new connection.
	hasDialed bool
}

// send makes one attempt of a request. An answer that is no success becomes an error. Unless onData is nil, it is
// called whenever a part of the response arrives.
func (n *node) send(ctx context.Context, r *request, l limits, onData func()) (*answer, *Error) {
	header, failure := n.config.header(ctx)
	if failure != nil {
		return nil, failure
	}
	a := n.begin(r, l)
	answer, failure := a.run(ctx, header, onData)
	a.report(ctx, failure)
	return answer, failure
}

func (a *attempt) run(ctx context.Context, header http.Header, onData func()) (*answer, *Error) {
	n, r := a.node, a.request
	defer a.stopWaiting()
	c, failure := a.connect(ctx)
	if failure != nil {
		return nil, failure
	}
	if err := contextErr(ctx); err != nil {
		n.pool.put(n, c)
		return nil, unavailable("the request was not sent", err)
	}
	if a.limits.outlivesCaller {
		ctx = context.WithoutCancel(ctx)
	}
	c.onData = onData
	answer, err := a.exchange(ctx, c, header)
	if err != nil {
		if a.hasDialed && !r.isWatch && contextErr(ctx) != nil && context.Cause(ctx) != ErrClosed {
			n.pool.dialSpare(n)
		}
		return nil, unanswered(r, "no answer from "+n.host, a.recordSilence(ctx, err))
	}
	if answer.status == http.StatusOK {
		return answer, nil
	}
	failure = answer.failure(r.isWrite)
	if isNodeFailure(failure) {
		n.markFailed()
	}
	return nil, failure
}

func (n *node) begin(r *request, l limits) *attempt {
	n.mu.Lock()
	defer n.mu.Unlock()
	a := &attempt{node: n, request: r, limits: l, startedAt: time.Now(), wasSilent: n.state.isSilent}
	if !r.isWatch {
		n.awaited = append(n.awaited, a)
	}
	return a
}

func (a *attempt) stopWaiting() {
	n := a.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if index := slices.Index(n.awaited, a); index >= 0 {
		n.awaited = slices.Delete(n.awaited, index, index+1)
	}
}

func (a *attempt) isOverdue() bool {
	return !a.request.isWatch && time.Since(a.startedAt) >= overdueAfter
}

// connect returns an idle connection or a new one. A watch keeps its connection, so it takes no idle one.
func (a *attempt) connect(ctx context.Context) (*conn, *Error) {
	n := a.node
	if !a.request.isWatch {
		if c := n.pool.take(n); c != nil {
			return c, nil
		}
	}
	a.hasDialed = true
	c, err := n.pool.connect(ctx, n, a.limits.timeout, func() bool {
		return a.limits.hasAlternative != nil && n.health().hasStopped(a.startedAt) && a.limits.hasAlternative()
	})
	if err == nil {
		return c, nil
	}
	failure := unavailable("cannot connect to "+n.host, a.recordSilence(ctx, err))
	var untrusted *Error
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		untrusted = failure
	}
	n.update(func(h *health) { h.untrusted = untrusted })
	return nil, failure
}

// exchange sends the request and reads its answer. Then it returns the connection to the pool, or resets it. The
// answer of a watch keeps the connection instead.
func (a *attempt) exchange(ctx context.Context, c *conn, header http.Header) (*answer, error) {
	n := a.node
	stop := context.AfterFunc(ctx, c.reset)
	response, err := c.send(a.request.toHTTP(n.host, header), a.limits.timeout)
	var result *answer
	if err == nil {
		date := response.Header.Get("Date")
		n.update(func(h *health) { h.answeredAt, h.date, h.isSilent, h.untrusted = time.Now(), date, false, nil })
		a.stopWaiting()
		if a.request.isWatch && response.StatusCode == http.StatusOK {
			// If the context has ended, the first read of the stream fails.
			stop()
			return &answer{node: n, status: response.StatusCode, stream: &stream{a, c, response.Body}}, nil
		}
		result, err = readAnswer(n, response)
	}
	if stop() && err == nil && !response.Close {
		n.pool.put(n, c)
	} else {
		c.reset()
	}
	return result, err
}

// recordSilence notes that the attempt has got no whole answer, and returns the cause. If its caller has given up
// before it was overdue, that says nothing about the node.
func (a *attempt) recordSilence(ctx context.Context, err error) error {
	n, ended := a.node, contextErr(ctx)
	switch {
	case ended != nil && !a.isOverdue():
		return ended
	case ended != nil:
		err = ended
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = errTimeout
	}
	n.markFailed()
	isBroken := ended == nil && err != errTimeout && err != errMovedOn
	if !isBroken && !n.health().hasStopped(a.startedAt) {
		return err
	}
	n.update(func(h *health) { h.isSilent = true })
	// The addresses of a name may belong to several servers.
	n.firstAddress.Add(1)
	// After a reboot of the node's host, each idle connection would fail a write. A single timeout is no sign of that.
	if isBroken || err == errTimeout && a.wasSilent {
		n.pool.closeIdleOf(n)
	}
	return err
}

// contextErr is like ctx.Err, but does not wait for the context's timer, which another timer may precede.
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
	n.update(func(h *health) { wasProbed, h.isProbed, h.probedAt = h.isProbed, true, now() })
	if wasProbed {
		close(done)
		return done
	}
	go func() {
		defer close(done)
		defer n.update(func(h *health) { h.isProbed = false })
		if _, failure := n.send(ctx, readyRequest, limits{timeout: timeout}, nil); failure == nil && onReady != nil {
			onReady()
		}
	}()
	return done
}
