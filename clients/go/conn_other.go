//go:build !unix

package kvstore

// hasNoInput reports whether a read would have to wait. It would not after the node has closed the connection.
func (c *conn) hasNoInput() bool {
	return c.readTimesOut()
}
