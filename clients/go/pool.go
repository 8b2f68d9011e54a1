package kvstore

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// Proxies often close a connection that has been idle for 60 s. A write sent at that moment has an unknown outcome.
	idleTimeout = 50 * time.Second
	// A client keeps this many idle connections to all its nodes together, and closes the oldest beyond that.
	idleConnectionsMax = 128
)

// A pool has the connections to all nodes that no call is using or waiting for.
type pool struct {
	lookup lookup

	mu sync.Mutex
	// idle has the oldest connection first.
	idle []*idleConn
	// unclaimed has the dials whose callers have left, the oldest first. They go on, or callers whose deadlines are
	// shorter than a handshake would never get a connection.
	unclaimed []*pendingDial
}

type pendingDial struct {
	node   *node
	cancel context.CancelFunc
	// isSpare is true if no caller may take the dial over.
	isSpare bool
	// done is closed when conn or err is set.
	done chan struct{}
	conn *conn
	err  error
}

type idleConn struct {
	*conn
	node  *node
	since time.Time
	timer *time.Timer
}

// take returns the newest open connection to a node, or nil.
func (p *pool) take(n *node) *conn {
	for idle := p.removeNewest(n); idle != nil; idle = p.removeNewest(n) {
		if now().Sub(idle.since) < idleTimeout && idle.isReusable() {
			return idle.conn
		}
		idle.close()
	}
	return nil
}

func (p *pool) removeNewest(n *node) *idleConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	for index := len(p.idle) - 1; index >= 0; index-- {
		if idle := p.idle[index]; idle.node == n {
			p.idle = slices.Delete(p.idle, index, index+1)
			idle.timer.Stop()
			return idle
		}
	}
	return nil
}

// connect waits for a new connection to a node. Whenever overdueAfter has passed, it asks movesOn whether to stop.
func (p *pool) connect(ctx context.Context, n *node, timeout time.Duration, movesOn func() bool) (*conn, error) {
	d := p.claimDial(n)
	var err error
	for timedOut := time.After(timeout); err == nil; {
		select {
		case <-d.done:
			return d.conn, d.err
		case <-ctx.Done():
			err = ctx.Err()
		case <-timedOut:
			err = errTimeout
		case <-time.After(overdueAfter):
			if movesOn() {
				err = errMovedOn
			}
		}
	}
	p.abandon(d)
	return nil, err
}

// claimDial takes over an unclaimed dial, or else starts one. So, apart from a spare, there are never more dials than
// there were callers at one time.
func (p *pool) claimDial(n *node) *pendingDial {
	p.mu.Lock()
	defer p.mu.Unlock()
	for index, d := range p.unclaimed {
		if d.node == n && !d.isSpare {
			p.unclaimed = slices.Delete(p.unclaimed, index, index+1)
			return d
		}
	}
	return p.startDial(n)
}

// dialSpare opens a connection for a later call, unless one is being opened. It is for callers whose deadlines fit a
// handshake or a request, but not both. One who waited for this dial would leave too, and reset the connection.
func (p *pool) dialSpare(n *node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !slices.ContainsFunc(p.unclaimed, func(d *pendingDial) bool { return d.node == n && d.isSpare }) {
		d := p.startDial(n)
		d.isSpare = true
		p.unclaimed = append(p.unclaimed, d)
	}
}

// startDial must be called with p.mu held.
func (p *pool) startDial(n *node) *pendingDial {
	ctx, cancel := context.WithCancel(context.Background())
	d := &pendingDial{node: n, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer cancel()
		d.conn, d.err = n.dial(ctx, p.lookup)
		p.mu.Lock()
		defer p.mu.Unlock()
		close(d.done)
		if index := slices.Index(p.unclaimed, d); index >= 0 {
			p.unclaimed = slices.Delete(p.unclaimed, index, index+1)
			p.keep(d)
		} else if ctx.Err() != nil && d.err == nil {
			d.conn.close()
		}
	}()
	return d
}

func (p *pool) abandon(d *pendingDial) {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-d.done:
		p.keep(d)
	default:
		p.unclaimed = append(p.unclaimed, d)
	}
}

// keep takes the connection of a dial that has ended. It must be called with p.mu held.
func (p *pool) keep(d *pendingDial) {
	if d.err == nil {
		p.add(d.node, d.conn)
	}
}

func (p *pool) put(n *node, c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.add(n, c)
}

// add must be called with p.mu held.
func (p *pool) add(n *node, c *conn) {
	c.onData = nil
	idle := &idleConn{conn: c, node: n, since: now()}
	idle.timer = time.AfterFunc(idleTimeout, func() { p.closeIf(func(other *idleConn) bool { return other == idle }) })
	p.idle = append(p.idle, idle)
	if n.isRemoved.Load() {
		p.closeAt(len(p.idle) - 1)
	} else if len(p.idle) > idleConnectionsMax {
		p.closeAt(0)
	}
}

// close ends the unclaimed dials, and closes the idle connections.
func (p *pool) close() {
	p.mu.Lock()
	for _, d := range p.unclaimed {
		d.cancel()
	}
	p.unclaimed = nil
	p.mu.Unlock()
	p.closeIf(func(*idleConn) bool { return true })
}

func (p *pool) closeIdleOf(n *node) {
	p.closeIf(func(idle *idleConn) bool { return idle.node == n })
}

func (p *pool) closeIf(matches func(*idleConn) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for index := len(p.idle) - 1; index >= 0; index-- {
		if matches(p.idle[index]) {
			p.closeAt(index)
		}
	}
}

// closeAt must be called with p.mu held.
func (p *pool) closeAt(index int) {
	p.idle[index].timer.Stop()
	p.idle[index].close()
	p.idle = slices.Delete(p.idle, index, index+1)
}
