package kvstore

import (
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

// A pool has the idle connections to all nodes, the oldest first.
type pool struct {
	mu   sync.Mutex
	idle []*idleConn
}

type idleConn struct {
	*conn
	node  *node
	since time.Time
	timer *time.Timer
}

// take returns the newest open connection to a node, or nil.
func (p *pool) take(n *node) *conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	for index := len(p.idle) - 1; index >= 0; index-- {
		if idle := p.idle[index]; idle.node == n {
			p.idle = slices.Delete(p.idle, index, index+1)
			idle.timer.Stop()
			if now().Sub(idle.since) < idleTimeout && idle.isReusable() {
				return idle.conn
			}
			idle.close()
		}
	}
	return nil
}

func (p *pool) put(n *node, c *conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	idle := &idleConn{conn: c, node: n, since: now()}
	idle.timer = time.AfterFunc(idleTimeout, func() { p.closeIf(func(other *idleConn) bool { return other == idle }) })
	p.idle = append(p.idle, idle)
	if n.isRemoved.Load() {
		p.closeAt(len(p.idle) - 1)
	} else if len(p.idle) > idleConnectionsMax {
		p.closeAt(0)
	}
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
