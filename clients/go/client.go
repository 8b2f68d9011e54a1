// Package kvstore is a client for kvstore. It moves on to the next node when one fails, and repeats a write only if
// that is safe.
//
// A write that fails has changed nothing, unless its error is [ErrUnknownOutcome].
package kvstore

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

const (
	defaultTimeout  = 10 * time.Second
	defaultRetryFor = 30 * time.Second
)

// Config says how to reach a cluster. Its functions must be safe for concurrent use, and must not block.
type Config struct {
	// Nodes has the address of each node, as host:port or as a URL without a path.
	Nodes []string
	// Token is the access token, if the nodes require one.
	Token string
	// TokenFunc replaces Token if that can change. It returns the token for each attempt.
	TokenFunc func() string
	// TLS replaces the default settings for https:// URLs, such as the certificate authorities.
	TLS *tls.Config
	// Header may add headers to each attempt, such as traceparent. The context has the values of the call's.
	Header func(context.Context, http.Header)
	// OnAttempt is called after each attempt.
	OnAttempt func(context.Context, Attempt)
}

// Consistency says how many replicas must answer a request.
type Consistency string

// The levels of consistency.
const (
	One         Consistency = "one"
	Quorum      Consistency = "quorum"
	LocalQuorum Consistency = "local_quorum"
	All         Consistency = "all"
)

// A Client talks to one node of a cluster at a time. It is safe for concurrent use, so create one for your program.
type Client struct {
	cluster     *cluster
	consistency Consistency
	limits      limits
	hasReceipts bool
	// at is the moment of a [Snapshot], or nil for the present.
	at *string
}

// New returns a client that uses quorums, waits 10 s for a node and retries for 30 s. It connects with its first call.
func New(config Config) (*Client, error) {
	cluster, err := newCluster(config)
	if err != nil {
		return nil, err
	}
	return &Client{cluster, Quorum, limits{timeout: defaultTimeout, retryFor: defaultRetryFor}, true, nil}, nil
}

// WithTimeout returns a client on the same connections that waits this long for the answer of one node. The timeout
// does not apply to watches.
func (c *Client) WithTimeout(timeout time.Duration) *Client {
	other := *c
	other.limits.timeout = timeout
	return &other
}

// WithRetryFor returns a client on the same connections whose calls begin no further attempt after this time.
func (c *Client) WithRetryFor(retryFor time.Duration) *Client {
	other := *c
	other.limits.retryFor = retryFor
	return &other
}

// WithConsistency returns a client on the same connections that reads and writes at this level. Conditional writes
// always need at least a quorum.
func (c *Client) WithConsistency(level Consistency) *Client {
	other := *c
	other.consistency = level
	return &other
}

// WithReceipts returns a client on the same connections that does or does not give a random idempotency key to
// increments, transactions and conditional writes. By default it does, so that it can repeat them. Without a key they
// cost less, but fail with [ErrUnknownOutcome] if their answer is lost.
func (c *Client) WithReceipts(hasReceipts bool) *Client {
	other := *c
	other.hasReceipts = hasReceipts
	return &other
}

// SetNodes replaces the nodes. A call uses the new ones from its next attempt, and a watch when it reconnects.
func (c *Client) SetNodes(nodes []string) error {
	return c.cluster.setNodes(nodes)
}

// Close ends the watches, leases and retries of all clients on the same connections, and closes the idle connections.
// A later call opens a new one.
func (c *Client) Close() {
	c.cluster.close()
}

// Get reads a key. If it has no value, the error is [ErrNotFound].
func (c *Client) Get(ctx context.Context, key string) (Row, error) {
	if err := checkKeys(key); err != nil {
		return Row{}, err
	}
	r := c.newRequest("/get")
	r.query.Set("key", key)
	answer, err := c.send(ctx, r)
	if err != nil {
		return Row{}, err
	}
	version, err := answer.version(r)
	if err != nil {
		return Row{}, err
	}
	return Row{Key: key, Value: answer.body, Version: version, TTL: answer.seconds("X-KV-TTL")}, nil
}

// MGet reads up to 1,000 keys in one request, and returns the rows of those that have a value.
func (c *Client) MGet(ctx context.Context, keys ...string) (map[string]Row, error) {
	if err := checkKeys(keys...); err != nil {
		return nil, err
	}
	found := map[string]Row{}
	if len(keys) == 0 {
		return found, nil
	}
	r := c.newRequest("/mget")
	r.body = toJSON(map[string]any{"keys": keys})
	rows, _, err := c.readRows(ctx, r)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		found[row.Key] = row
	}
	return found, nil
}

// Put writes a value, which may be empty, and returns its version. It takes [If], [TTL], [ExpiresAt], [KeepTTL] and
// [IdempotencyKey]. Without an option for it, the value loses an earlier expiry.
func (c *Client) Put(ctx context.Context, key string, value []byte, options ...Option) (version string, err error) {
	r, err := c.newWrite("/put", key, options, "If", "TTL", "ExpiresAt", "KeepTTL", "IdempotencyKey")
	if err != nil {
		return "", err
	}
	r.query.Del("key")
	r.setValue(key, value)
	return c.writeVersion(ctx, r)
}

// Delete deletes a key, whether or not it has a value. It takes [If] and [IdempotencyKey].
func (c *Client) Delete(ctx context.Context, key string, options ...Option) error {
	r, err := c.newWrite("/delete", key, options, "If", "IdempotencyKey")
	if err != nil {
		return err
	}
	_, err = c.send(ctx, r)
	return err
}

// Expire gives a value a new time to live, which may be [Forever], and returns its new version. If the key has no
// value, the error is [ErrNotFound]. It takes [If] and [IdempotencyKey].
func (c *Client) Expire(ctx context.Context, key string, ttl time.Duration, options ...Option) (string, error) {
	options = append([]Option{TTL(ttl)}, options...)
	r, err := c.atLeastQuorum().newWrite("/expire", key, options, "If", "TTL", "IdempotencyKey")
	if err != nil {
		return "", err
	}
	r.lockedKeys = []string{key}
	return c.writeVersion(ctx, r)
}

// Incr adds to a counter, and returns its new value. A key without a value counts as 0. It takes [If], [Min], [Max],
// [IdempotencyKey] and [TTL], which applies only if this creates the counter.
func (c *Client) Incr(ctx context.Context, key string, by int64, options ...Option) (int64, error) {
	r, err := c.atLeastQuorum().newWrite("/incr", key, options, "If", "Min", "Max", "TTL", "IdempotencyKey")
	if err != nil {
		return 0, err
	}
	r.query.Set("by", strconv.FormatInt(by, 10))
	// A node merges the increments of a key, so they need not wait for each other.
	r.lockedKeys = nil
	answer, err := c.send(ctx, r)
	if err != nil {
		return 0, err
	}
	var number int64
	if err := json.Unmarshal(answer.body, &number); err != nil {
		return 0, malformed(r, err)
	}
	return number, nil
}

func (c *Client) atLeastQuorum() *Client {
	if c.consistency == All {
		return c
	}
	return c.WithConsistency(Quorum)
}

func (c *Client) newRequest(path string) *request {
	query := url.Values{"consistency": {string(c.consistency)}}
	if c.at != nil {
		query.Set("at", *c.at)
	}
	return &request{path: path, query: query, header: http.Header{}}
}

// newWrite returns the request for a write of one key, whose options must be among those that are allowed.
func (c *Client) newWrite(path, key string, options []Option, allowed ...string) (*request, error) {
	if err := checkKeys(key); err != nil {
		return nil, err
	}
	r := c.newRequest(path)
	if err := r.apply(options, allowed...); err != nil {
		return nil, err
	}
	r.isWrite = true
	r.query.Set("key", key)
	if r.query.Has("if") || r.query.Get("ttl") == "keep" {
		r.lockedKeys = []string{key}
	}
	return r, nil
}

func (c *Client) writeVersion(ctx context.Context, r *request) (string, error) {
	answer, err := c.send(ctx, r)
	if err != nil {
		return "", err
	}
	return answer.version(r)
}

func (c *Client) send(ctx context.Context, r *request) (*answer, error) {
	if c.limits.timeout <= 0 {
		return nil, invalid("the timeout must be above zero")
	}
	if c.at != nil && *c.at == "" {
		return nil, invalid("the moment of a snapshot is empty")
	}
	if c.hasReceipts && r.needsReceipt() {
		return c.cluster.sendOnce(ctx, r, c.limits)
	}
	return c.cluster.send(ctx, r, c.limits)
}
