package kvstore

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// This often, a client moves to a random node, so that clients do not pile up on those that have not restarted.
	rebalanceInterval = 10 * time.Second
	// A client moves only to a node that says within this time that it is ready.
	rebalanceTimeout = 500 * time.Millisecond
	// While other nodes fail, a silent one is asked this often whether it is ready.
	probeInterval = 2 * time.Second
	// A node that may be frozen has this long to answer. No call waits for that, and a distant node needs the time.
	probeTimeout = 2 * time.Second
)

// now is a variable so that tests can move the clock forward.
var now = time.Now

// A cluster has what the copies of a client share, and chooses the node for each attempt.
type cluster struct {
	config Config
	header http.Header
	pool   pool
	queues *queues
	budget retryBudget

	mu sync.Mutex
	// Of nodes with the same health, the first is chosen.
	nodes        []*node
	rebalancedAt time.Time
	// open is the context that the next close cancels.
	open       context.Context
	cancelOpen context.CancelFunc
}

func newCluster(config Config) (*cluster, error) {
	header := http.Header{"Accept": {"application/json"}}
	token := strings.TrimSpace(config.Token)
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return nil, invalid("the token must consist of printable ASCII characters without spaces")
	}
	if token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	c := &cluster{config: config, header: header, queues: newQueues(), rebalancedAt: now()}
	c.open, c.cancelOpen = context.WithCancel(context.Background())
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
		nodes = append(nodes, &node{endpoint: e, header: c.header, pool: &c.pool})
	}
	c.nodes = nodes
	return nil
}

func (c *cluster) allNodes() []*node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.nodes)
}

func (c *cluster) bestNode() *node {
	nodes := c.allNodes()
	best := nodes[0]
	for _, n := range nodes[1:] {
		if n.health().isBetterThan(best.health()) {
			best = n
		}
	}
	return best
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
		c.nodes[0], c.nodes[index] = n, c.nodes[0]
	}
}

// probeSilentNodes finds out in the background whether a silent node can take over from one that has just failed.
func (c *cluster) probeSilentNodes() {
	for _, n := range c.allNodes() {
		if h := n.health(); h.isSilent && now().Sub(h.failedAt) > probeInterval {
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
		} else if !h.isSilent || h.answers > 0 {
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
	c.cancelOpen()
	c.open, c.cancelOpen = context.WithCancel(context.Background())
	c.pool.closeIf(func(*idleConn) bool { return true })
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
