package kvstore

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"
)

const (
	// This often, a client moves to a random node, so that clients do not pile up on those that have not restarted.
	rebalanceInterval = 10 * time.Second
	// A client moves only to a node that says within this time that it is ready.
	rebalanceTimeout = 500 * time.Millisecond
	// While calls are made, a silent node is asked this often whether it is ready.
	probeInterval = 2 * time.Second
	// A node that may be frozen has this long to answer. No call waits for that, and a distant node needs the time.
	probeTimeout = 2 * time.Second
)

// A cluster has what the copies of a client share, and chooses the node for each attempt.
type cluster struct {
	config Config
	pool   pool
	queues *queues
	budget retryBudget
	hedges hedgeBudget
	turns  turns

	mu sync.Mutex
	// Of nodes with the same health, the first is chosen. The slice is replaced instead of being changed.
	nodes        []*node
	rebalancedAt time.Time
	// open is the context that the next close cancels.
	open       context.Context
	cancelOpen context.CancelCauseFunc
}

func newCluster(config Config) (*cluster, error) {
	if _, failure := trimToken(config.Token); failure != nil {
		return nil, failure
	}
	if config.Token != "" && config.TokenFunc != nil {
		return nil, invalid("a client takes Token or TokenFunc, but not both")
	}
	c := &cluster{config: config, queues: newQueues(), rebalancedAt: now()}
	c.pool.lookup = net.DefaultResolver.LookupHost
	c.turns.byKey = map[string]*turn{}
	c.open, c.cancelOpen = context.WithCancelCause(context.Background())
	return c, c.setNodes(config.Nodes)
}

// setNodes replaces the nodes. Those that stay keep their connections, their health and their order.
func (c *cluster) setNodes(addresses []string) error {
	if len(addresses) == 0 {
		return invalid("a client needs at least one node")
	}
	var wanted []endpoint
	for _, address := range addresses {
		e, err := parseEndpoint(address, c.config.TLS)
		if err != nil {
			return err
		}
		wanted = slices.Insert(wanted, rand.N(len(wanted)+1), e)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	var nodes []*node
	for _, n := range c.nodes {
		if slices.ContainsFunc(wanted, n.isSameAs) {
			nodes = append(nodes, n)
			wanted = slices.DeleteFunc(wanted, n.isSameAs)
		} else {
			n.isRemoved.Store(true)
			c.pool.closeIdleOf(n)
		}
	}
	for _, e := range wanted {
		nodes = append(nodes, &node{endpoint: e, config: &c.config, pool: &c.pool})
	}
	c.nodes = nodes
	return nil
}

func (c *cluster) allNodes() []*node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes
}

func (c *cluster) hasSeveralNodes() bool {
	return len(c.allNodes()) > 1
}

func (c *cluster) bestNode() *node {
	return c.bestNodeExcept(nil)
}

// bestNodeExcept returns nil if all nodes are excluded.
func (c *cluster) bestNodeExcept(excluded []*node) *node {
	var best *node
	var bestHealth health
	for _, n := range c.allNodes() {
		if h := n.health(); !slices.Contains(excluded, n) && (best == nil || h.isBetterThan(bestHealth)) {
			best, bestHealth = n, h
		}
	}
	return best
}

func (c *cluster) hasHealthyNodeBesides(n *node) bool {
	return slices.ContainsFunc(c.allNodes(), func(other *node) bool { return other != n && !other.health().isDoubtful() })
}

// isAnswering reports whether a node can be given a write without a probe. While any call is overdue, only a recent
// answer counts: that call may wait for this node, even at another one.
func (c *cluster) isAnswering(n *node) bool {
	h := n.health()
	isOverdue := func(other *node) bool { return other.health().isOverdue }
	return h.hasAnswered() && (time.Since(h.answeredAt) < overdueAfter || !slices.ContainsFunc(c.allNodes(), isOverdue))
}

// nodeForWrite returns the best node. If that may be frozen, it returns the first that answers a probe instead,
// because a plain write that was sent to a frozen node cannot be repeated. Any other needs the node's time, so even a
// single node must have answered.
func (c *cluster) nodeForWrite(ctx context.Context, r *request, l limits, leaveQueues func()) (*node, *Error) {
	l.outlivesCaller = false
	for probes := 1; ; probes++ {
		n := c.bestNode()
		if c.isAnswering(n) || !c.hasSeveralNodes() && (r.repeats == nil || n.health().hasAnswered()) {
			return n, nil
		}
		answer, failure := c.race(ctx, n, readyRequest, l, leaveQueues)
		if failure == nil {
			return answer.node, nil
		}
		// A node that is not ready may still take the write, or can say why it does not.
		if failure.Status == 0 || probes > len(c.allNodes()) {
			return nil, failure
		}
	}
}

// rebalance moves to a random node from time to time. If it probes one, it returns the channel of that probe.
func (c *cluster) rebalance() <-chan struct{} {
	c.mu.Lock()
	isDue := now().Sub(c.rebalancedAt) >= rebalanceInterval
	if isDue {
		c.rebalancedAt = now()
	}
	n := c.nodes[rand.N(len(c.nodes))]
	c.mu.Unlock()
	if !isDue || n == c.bestNode() {
		return nil
	}
	return n.probe(c.untilClosed(), rebalanceTimeout, func() { c.prefer(n) })
}

func (c *cluster) prefer(n *node) {
	n.update(func(h *health) { h.failedAt = time.Time{} })
	c.mu.Lock()
	defer c.mu.Unlock()
	// The node may have been removed during its probe.
	if index := slices.Index(c.nodes, n); index >= 0 {
		c.nodes = slices.Clone(c.nodes)
		c.nodes[0], c.nodes[index] = n, c.nodes[0]
	}
}

// probeSilentNodes finds out in the background whether silent nodes are back, so that they can take over when the next
// one fails. It asks more often while no node is healthy.
func (c *cluster) probeSilentNodes() {
	if !c.hasSeveralNodes() {
		return
	}
	for _, n := range c.allNodes() {
		h := n.health()
		if !h.isSilent || h.isProbed {
			continue
		}
		if age := now().Sub(h.probedAt); age > probeInterval || age > overdueAfter && c.bestNode().health().isDoubtful() {
			n.probe(c.untilClosed(), probeTimeout, nil)
		}
	}
}

// checkCertificates fails if a certificate is untrusted, unless another node is still untried or has answered before.
func (c *cluster) checkCertificates() error {
	var err error
	for _, n := range c.allNodes() {
		if h := n.health(); h.untrusted != nil {
			err = h.untrusted
		} else if !h.isSilent || h.hasAnswered() {
			return nil
		}
	}
	return err
}

// untilClosed returns a context that the next close cancels.
func (c *cluster) untilClosed() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.open
}

func (c *cluster) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cancelOpen(ErrClosed)
	c.open, c.cancelOpen = context.WithCancelCause(context.Background())
	c.pool.close()
}

// alsoUntil returns a child of ctx that also ends with open, and then has the cause ErrClosed.
func alsoUntil(ctx, open context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if open.Err() != nil {
		cancel(ErrClosed)
	}
	stop := context.AfterFunc(open, func() { cancel(ErrClosed) })
	return ctx, func(cause error) {
		stop()
		cancel(cause)
	}
}
