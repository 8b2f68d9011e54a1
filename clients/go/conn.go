package kvstore

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"time"
)

// A large body is sent in pieces of this size. Each costs a system call.
const writeBufferBytes = 64 << 10

var writers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, writeBufferBytes) }}

// A read with a deadline that has passed would not look at the socket.
const peekTimeout = 100 * time.Microsecond

// A conn is one HTTP/1.1 connection. The client does not use http.Transport, which sends a request with an
// Idempotency-Key again if its connection breaks, and then reports only what has become of the last attempt.
type conn struct {
	tcp *net.TCPConn
	// stream is tcp, or the TLS connection on top of it.
	stream net.Conn
	reader *bufio.Reader
	// silence limits the wait of each read, unless it is 0.
	silence time.Duration
	// onData is called after each read that has returned data, unless it is nil.
	onData func()
}

func (c *conn) Read(buffer []byte) (int, error) {
	if c.silence > 0 {
		c.tcp.SetReadDeadline(time.Now().Add(c.silence))
	}
	length, err := c.stream.Read(buffer)
	if length > 0 && c.onData != nil {
		c.onData()
	}
	return length, err
}

func (c *conn) write(request *http.Request) error {
	writer := writers.Get().(*bufio.Writer)
	defer writers.Put(writer)
	// The wrapper hides the socket's ReadFrom, which would allocate a buffer of its own.
	writer.Reset(struct{ io.Writer }{c.stream})
	if err := request.Write(writer); err != nil {
		return err
	}
	return writer.Flush()
}

// send writes a request, and reads the head of its final response.
func (c *conn) send(request *http.Request, timeout time.Duration) (*http.Response, error) {
	c.tcp.SetDeadline(time.Now().Add(timeout))
	writeErr := c.write(request)
	// A node may refuse a request, and close the connection, before it has read the body.
	response, err := http.ReadResponse(c.reader, request)
	// A proxy may send interim responses first, such as 103 Early Hints.
	for err == nil && response.StatusCode < http.StatusOK {
		response, err = http.ReadResponse(c.reader, request)
	}
	if err == nil && writeErr != nil {
		response.Close = true
	}
	return response, err
}

// isReusable reports whether an idle connection is still open. A write on a closed one would have an unknown outcome.
func (c *conn) isReusable() bool {
	return c.reader.Buffered() == 0 && c.hasNoInput()
}

// readTimesOut reports whether a short read finds neither data nor the end of the stream. It consumes the messages of
// TLS itself, such as the session tickets that follow a handshake.
func (c *conn) readTimesOut() bool {
	c.tcp.SetReadDeadline(time.Now().Add(peekTimeout))
	_, err := c.reader.Peek(1)
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// reset closes the connection and discards its unsent bytes, which the kernel would deliver when a partition ends.
func (c *conn) reset() {
	c.tcp.SetLinger(0)
	c.close()
}

func (c *conn) close() {
	c.tcp.Close()
}
