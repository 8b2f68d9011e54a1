package kvstore

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"syscall"
	"time"
)

// A node has this long to accept a connection once its name is resolved, and the TLS handshake as long again.
const connectTimeout = 3 * time.Second

// A conn is one HTTP/1.1 connection. The client does not use http.Transport, which sends a request with an
// Idempotency-Key again if its connection breaks, and then reports only what has become of the last attempt.
type conn struct {
	tcp *net.TCPConn
	// stream is tcp, or the TLS connection on top of it.
	stream net.Conn
	reader *bufio.Reader
	// silence limits the wait of each read, unless it is 0.
	silence time.Duration
}

// dial opens a connection, which uses TLS unless config is nil.
func dial(ctx context.Context, address string, config *tls.Config, timeout time.Duration) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	timer := time.AfterFunc(timeout, cancel)
	defer timer.Stop()
	dialer := net.Dialer{Control: func(string, string, syscall.RawConn) error {
		timer.Reset(connectTimeout)
		return nil
	}}
	stream, err := dialer.DialContext(ctx, "tcp", address)
	c := &conn{stream: stream}
	if err == nil {
		c.tcp, c.reader = stream.(*net.TCPConn), bufio.NewReader(c)
		timer.Reset(connectTimeout)
		err = c.handshake(ctx, config)
	}
	if err != nil && ctx.Err() != nil {
		return nil, errTimeout
	}
	return c, err
}

func (c *conn) handshake(ctx context.Context, config *tls.Config) error {
	if config == nil {
		return nil
	}
	stream := tls.Client(c.tcp, config)
	c.stream = stream
	err := stream.HandshakeContext(ctx)
	if err != nil {
		c.close()
	}
	return err
}

func (c *conn) Read(buffer []byte) (int, error) {
	if c.silence > 0 {
		c.tcp.SetReadDeadline(time.Now().Add(c.silence))
	}
	return c.stream.Read(buffer)
}

// send writes a request, and reads the head of its response.
func (c *conn) send(request *http.Request, timeout time.Duration) (*http.Response, error) {
	c.tcp.SetDeadline(time.Now().Add(timeout))
	writeErr := request.Write(c.stream)
	// A node may refuse a request, and close the connection, before it has read the body.
	response, err := http.ReadResponse(c.reader, request)
	if err == nil && writeErr != nil {
		response.Close = true
	}
	return response, err
}

// isReusable reports whether an idle connection is still open. A write on a closed one would have an unknown outcome.
func (c *conn) isReusable() bool {
	return c.reader.Buffered() == 0 && !isReadable(c.tcp)
}

// reset closes the connection and discards its unsent bytes, which the kernel would deliver when a partition ends.
func (c *conn) reset() {
	c.tcp.SetLinger(0)
	c.close()
}

func (c *conn) close() {
	c.tcp.Close()
}
