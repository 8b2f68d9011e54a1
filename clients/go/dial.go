package kvstore

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"time"
)

const (
	// Each address of a node has this long to accept a connection, and the TLS handshake as long again.
	connectTimeout = 3 * time.Second
	// If an address has not accepted a connection after this time, the next one is tried meanwhile.
	nextAddressAfter = 250 * time.Millisecond
)

// A lookup returns the IP addresses of a host.
type lookup func(ctx context.Context, host string) ([]string, error)

// dial opens a connection to the node.
func (n *node) dial(ctx context.Context, lookup lookup) (*conn, error) {
	host, port, err := net.SplitHostPort(n.address)
	if err != nil {
		return nil, err
	}
	ips, err := lookup(ctx, host)
	if err != nil {
		return nil, err
	}
	tcp, err := n.dialAny(ctx, ips, port)
	if err != nil {
		return nil, withTimeoutAsCause(err)
	}
	c := &conn{tcp: tcp, stream: tcp}
	c.reader = bufio.NewReader(c)
	if n.tls == nil {
		return c, nil
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	stream := tls.Client(tcp, n.tls)
	if err := stream.HandshakeContext(ctx); err != nil {
		c.close()
		return nil, withTimeoutAsCause(err)
	}
	c.stream = stream
	return c, nil
}

// dialAny returns the first connection that one of the addresses accepts. The next dial begins with that address.
func (n *node) dialAny(ctx context.Context, ips []string, port string) (*net.TCPConn, error) {
	type result struct {
		tcp   net.Conn
		index uint32
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, returned := make(chan result), make(chan struct{})
	defer close(returned)
	dial := func(index uint32) {
		dialer := net.Dialer{Timeout: connectTimeout}
		tcp, err := dialer.DialContext(ctx, "tcp", net.JoinHostPort(ips[index], port))
		select {
		case results <- result{tcp, index, err}:
		case <-returned:
			if err == nil {
				tcp.Close()
			}
		}
	}
	first, count := n.firstAddress.Load(), uint32(len(ips))
	err := errors.New("its name has no address")
	for started, failed := uint32(0), uint32(0); failed < count; {
		var nextIsDue <-chan time.Time
		if started < count {
			go dial((first + started) % count)
			started, nextIsDue = started+1, time.After(nextAddressAfter)
		}
		select {
		case <-nextIsDue:
		case r := <-results:
			if r.err == nil {
				n.firstAddress.Store(r.index)
				return r.tcp.(*net.TCPConn), nil
			}
			failed, err = failed+1, r.err
		}
	}
	return nil, err
}

// withTimeoutAsCause keeps a timeout of the dial from passing for the deadline of the caller's context.
func withTimeoutAsCause(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return errTimeout
	}
	return err
}
