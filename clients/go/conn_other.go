//go:build !unix

package kvstore

import (
	"errors"
	"net"
	"os"
	"time"
)

// A read with a deadline that has passed would not look at the socket.
const peekTimeout = 100 * time.Microsecond

// isReadable reports whether a read would not have to wait, as after the node has closed the connection.
func isReadable(tcp *net.TCPConn) bool {
	tcp.SetReadDeadline(time.Now().Add(peekTimeout))
	_, err := tcp.Read(make([]byte, 1))
	return !errors.Is(err, os.ErrDeadlineExceeded)
}
