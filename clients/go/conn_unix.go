//go:build unix

package kvstore

import (
	"net"
	"syscall"
)

// isReadable reports whether a read would not have to wait, as after the node has closed the connection.
func isReadable(tcp *net.TCPConn) bool {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return true
	}
	var peekErr error
	// The sockets of package net are non-blocking.
	err = raw.Control(func(fd uintptr) { _, _, peekErr = syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK) })
	return err != nil || peekErr != syscall.EAGAIN
}
