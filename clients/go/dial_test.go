package kvstore

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"
)

// A tlsStub counts its connections. Each handshake is announced in hellos, and then waits until proceed is closed.
type tlsStub struct {
	hellos, proceed      chan struct{}
	connections, resumed atomic.Int32
}

func clientOfTLSStub(t *testing.T) (*Client, *tlsStub) {
	stub := &tlsStub{hellos: make(chan struct{}, 100), proceed: make(chan struct{})}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.TLS.DidResume {
			stub.resumed.Add(1)
		}
	}))
	server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		stub.connections.Add(1)
		stub.hellos <- struct{}{}
		<-stub.proceed
		return nil, nil
	}}
	server.StartTLS()
	t.Cleanup(server.Close)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AddCert(server.Certificate())
	kv := must(New(Config{Nodes: []string{server.URL}, TLS: config}))
	t.Cleanup(kv.Close)
	return kv, stub
}

func idleConnections(kv *Client) int {
	kv.cluster.pool.mu.Lock()
	defer kv.cluster.pool.mu.Unlock()
	return len(kv.cluster.pool.idle)
}

func TestAHandshakeOutlivesItsCallers(t *testing.T) {
	kv, stub := clientOfTLSStub(t)
	for range 5 {
		wantError(t, kv.WithTimeout(time.Nanosecond).WithRetryFor(0).Delete(ctx, "a"), ErrUnavailable)
	}
	await(t, stub.hellos)
	close(stub.proceed)
	eventually(t, func() bool { return idleConnections(kv) == 1 })
	wantError(t, kv.Delete(ctx, "a"))
	if count := stub.connections.Load(); count != 1 {
		t.Fatalf("%d connections were opened", count)
	}
}

func TestASessionIsResumed(t *testing.T) {
	kv, stub := clientOfTLSStub(t)
	close(stub.proceed)
	wantError(t, kv.Delete(ctx, "a"))
	kv.Close()
	wantError(t, kv.Delete(ctx, "a"))
	if stub.resumed.Load() != 1 {
		t.Fatal("the second connection had a full handshake")
	}
}

func TestOnlyASecondTimeoutClosesTheIdleConnections(t *testing.T) {
	kv := clientOfStub(t, func(_ http.ResponseWriter, r *http.Request) { hang(r) })
	n := kv.cluster.bestNode()
	for range 5 {
		kv.cluster.pool.put(n, must(n.dial(ctx, net.DefaultResolver.LookupHost)))
	}
	for _, want := range []int{4, 0} {
		wantError(t, kv.WithTimeout(10*time.Millisecond).Delete(ctx, "a"), errTimeout)
		if got := idleConnections(kv); got != want {
			t.Fatalf("got %d idle connections, want %d", got, want)
		}
	}
}
