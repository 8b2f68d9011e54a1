package kvstore

import (
	"context"
	"net"
	"net/http"
	"syscall"
	"testing"
	"time"
)

// dropPackets listens at an address with a full queue of connections, so that Linux ignores further ones.
func dropPackets(t *testing.T, address string) {
	listener := must(net.Listen("tcp", address))
	t.Cleanup(func() { listener.Close() })
	socket := must(listener.(*net.TCPListener).SyscallConn())
	must(0, socket.Control(func(fd uintptr) { must(0, syscall.Listen(int(fd), 0)) }))
	queued := must(net.Dial("tcp", address))
	t.Cleanup(func() { queued.Close() })
}

func TestEachAddressOfANameGetsItsTurn(t *testing.T) {
	kv := clientOfStub(t, func(http.ResponseWriter, *http.Request) {})
	n := kv.cluster.bestNode()
	ip, port, _ := net.SplitHostPort(n.address)
	ips := []string{"127.0.0.2", "127.0.0.3", ip}
	for _, silent := range ips[:2] {
		dropPackets(t, net.JoinHostPort(silent, port))
	}
	kv.cluster.pool.lookup = func(context.Context, string) ([]string, error) { return ips, nil }
	wantError(t, kv.WithRetryFor(0).Delete(ctx, "a"))
	if first := n.firstAddress.Load(); first != 2 {
		t.Fatalf("the next dial begins with address %d", first)
	}
}

func TestAWriteWhoseDialIsOverdueGoesToAnotherNode(t *testing.T) {
	t.Parallel()
	kv, fakes := clientOfFakes(t, 2)
	cutOff := fakes[0].node
	cutOff.update(func(h *health) { h.answeredAt = time.Now() })
	_, port, _ := net.SplitHostPort(cutOff.address)
	cutOff.address = net.JoinHostPort("127.0.0.2", port)
	dropPackets(t, cutOff.address)
	wantSuccess(t, deletion(kv.WithRetryFor(0)))
}
