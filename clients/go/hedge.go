package kvstore

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A hedge is a further attempt of a request whose earlier attempts still wait for their answers.
const (
	// A client may save up this many hedges. It earns one with every callsPerHedge calls, and hedgesPerSecond besides.
	hedgeBurst      = 100
	callsPerHedge   = 50
	hedgesPerSecond = 1
)

// A race has the attempts of one request that are under way together. The first success wins, or the first error that
// every node would give. Any other error counts only if its attempt is the last to end.
type race struct {
	cluster *cluster
	request *request
	limits  limits
	// leaveQueues gives up the request's turns. It may be called more than once.
	leaveQueues func()
	startedAt   time.Time
	ctx         context.Context
	// hasData is true if a part of a response has arrived since the last check.
	hasData atomic.Bool

	mu sync.Mutex
	// timer runs the next check.
	timer   *time.Timer
	running []*node
	// refusers have given an error that a retry would not change, so they get no further hedge.
	refusers []*node
	isOver   bool
	// end makes isOver known, and ends the attempts that have lost.
	end      func()
	isHedged bool
	// probedAt is when the nodes of an overdue write were probed, or zero.
	probedAt time.Time
	answer   *answer
	failure  *Error
}

// race sends a request to the first node. If that is slow, it sends it to others too, unless that is unsafe.
func (c *cluster) race(ctx context.Context, first *node, r *request, l limits, leaveQueues func()) (*answer, *Error) {
	if !l.isForLease() && !c.hasSeveralNodes() {
		return first.send(ctx, r, l, nil)
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	race := &race{cluster: c, request: r, limits: l, leaveQueues: leaveQueues, startedAt: time.Now(), ctx: ctx}
	race.running = []*node{first}
	race.end = func() {
		cancel()
		close(done)
	}
	race.mu.Lock()
	race.timer = time.AfterFunc(race.interval(), race.check)
	race.mu.Unlock()
	if l.outlivesCaller {
		// Nothing ends such an attempt early, not even the success of a hedge.
		go race.run(first)
	} else {
		race.run(first)
	}
	<-done
	return race.answer, race.failure
}

func (r *race) interval() time.Duration {
	return cmp.Or(r.limits.leaseHedgeAfter, overdueAfter)
}

// run makes an attempt at a node that is listed in running.
func (r *race) run(n *node) {
	answer, failure := n.send(r.ctx, r.request, r.limits, func() { r.hasData.Store(true) })
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isOver {
		if answer != nil && answer.stream != nil {
			answer.stream.conn.reset()
		}
		return
	}
	index := slices.Index(r.running, n)
	r.running = slices.Delete(r.running, index, index+1)
	if failure != nil && r.isHedged {
		// The node's health may share the error.
		copied := *failure
		copied.isHedged, failure = true, &copied
	}
	// A node's refusal explains more than the end of the caller's context does.
	if failure == nil || r.failure == nil || failure.Status != 0 || contextErr(r.ctx) == nil {
		r.answer, r.failure = answer, failure
	} else {
		r.failure = r.failure.interruptedBy(r.ctx)
	}
	if failure == nil || slices.Contains(settlingCodes, failure.Code) || len(r.running) == 0 {
		r.isOver = true
		r.timer.Stop()
		r.end()
	} else if !isNodeFailure(failure) {
		r.refusers = append(r.refusers, n)
		n.markFailed()
	}
}

// check runs after each interval in which the race has not ended.
func (r *race) check() {
	r.cluster.probeSilentNodes()
	if n := r.advance(); n != nil {
		r.run(n)
	}
}

// advance returns the node for a hedge, if one is due, and lists it in running.
func (r *race) advance() *node {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isOver || r.ctx.Err() != nil {
		return nil
	}
	r.timer.Reset(r.interval())
	if r.hasData.Swap(false) {
		return nil
	}
	// A request that is stuck at a silent node must not hold up those that another node would answer.
	if first := r.running[0]; first.health().hasStopped(r.startedAt) && r.cluster.hasHealthyNodeBesides(first) {
		r.leaveQueues()
	}
	next := r.cluster.bestNodeExcept(slices.Concat(r.running, r.refusers))
	if r.limits.isForLease() {
		// A single address may be that of a proxy, or only the connection may be broken.
		next = cmp.Or(next, r.cluster.bestNode())
	} else if next == nil || r.request.isWrite && (r.request.repeats == nil || !r.ignoresProbes()) || r.mustSpare(next) {
		return nil
	} else if r.request != readyRequest && !r.cluster.hedges.take() {
		// Probes need no budget, because writes wait for them, and they cost a node almost nothing.
		return nil
	}
	r.running, r.isHedged = append(r.running, next), true
	return next
}

// ignoresProbes probes the nodes of a write if they are quiet, and reports whether they ignored the previous probes.
// A second attempt competes with the first for its keys, so a node that is only slow keeps the write.
func (r *race) ignoresProbes() bool {
	areQuietSince := func(since time.Time) bool {
		return !slices.ContainsFunc(r.running, func(n *node) bool { return n.health().answeredAt.After(since) })
	}
	if probedAt := r.probedAt; !probedAt.IsZero() {
		r.probedAt = time.Time{}
		return areQuietSince(probedAt)
	}
	if areQuietSince(time.Now().Add(-overdueAfter)) {
		r.probedAt = time.Now()
		for _, n := range r.running {
			n.probe(r.cluster.untilClosed(), probeTimeout, nil)
		}
	}
	return false
}

// mustSpare reports whether the Retry-After of a refusal still applies to the node.
func (r *race) mustSpare(n *node) bool {
	return r.failure != nil && now().Sub(n.health().failedAt) < r.failure.RetryAfter
}

// A hedgeBudget is a token bucket, so that hedges add little to the load of a cluster that is slow for everybody.
type hedgeBudget struct {
	mu       sync.Mutex
	spent    float64
	filledAt time.Time
}

func (b *hedgeBudget) countCall() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.spent = max(0, b.spent-1.0/callsPerHedge)
}

func (b *hedgeBudget) take() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := now()
	b.spent = max(0, b.spent-at.Sub(b.filledAt).Seconds()*hedgesPerSecond)
	b.filledAt = at
	if b.spent+1 > hedgeBurst {
		return false
	}
	b.spent++
	return true
}
