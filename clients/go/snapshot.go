package kvstore

import (
	"context"
	"iter"
)

// A Snapshot reads keys as they were at one moment. The nodes must keep their history.
type Snapshot struct {
	client *Client
}

// At returns a reader of the past. The moment is a version, a time in RFC 3339, a distance such as "-10m", or "now".
// The last two count from each call, so pass a version or a time if several calls must show the same moment.
func (c *Client) At(moment string) Snapshot {
	other := *c
	other.at = &moment
	return Snapshot{&other}
}

// Get is like [Client.Get].
func (s Snapshot) Get(ctx context.Context, key string) (Row, error) {
	return s.client.Get(ctx, key)
}

// MGet is like [Client.MGet].
func (s Snapshot) MGet(ctx context.Context, keys ...string) (map[string]Row, error) {
	return s.client.MGet(ctx, keys...)
}

// Scan is like [Client.Scan]. All its pages show the same moment.
func (s Snapshot) Scan(ctx context.Context, keys Range) iter.Seq2[Row, error] {
	return s.client.Scan(ctx, keys)
}
