//go:build unix

package kvstore

import "syscall"

// A read can time out before it has looked at the socket, if the machine is busy. It is then repeated this often.
const peeksMax = 3

// hasNoInput reports whether a read would have to wait. It would not after the node has closed the connection.
func (c *conn) hasNoInput() bool {
	for peeks := 0; !c.isSocketEmpty(); peeks++ {
		if peeks == peeksMax || !c.readTimesOut() {
			return false
		}
	}
	return true
}

func (c *conn) isSocketEmpty() bool {
	raw, err := c.tcp.SyscallConn()
	if err != nil {
		return false
	}
	var peekErr error
	// The sockets of package net are non-blocking.
	err = raw.Control(func(fd uintptr) { _, _, peekErr = syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK) })
	return err == nil && peekErr == syscall.EAGAIN
}
