package kvstore

import (
	"context"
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
	hellos, proceed chan struct{}
	// held announces each request for the key "held", which gets no answer.
	held                 chan struct{}
	connections, resumed atomic.Int32
}

func clientOfTLSStub(t *testing.T) (*Client, *tlsStub) {
	stub := &tlsStub{hellos: make(chan struct{}, 100), proceed: make(chan struct{}), held: make(chan struct{}, 100)}
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.TLS.DidResume {
			stub.resumed.Add(1)
		}
		if r.URL.Query().Get("key") == "held" {
			stub.held <- struct{}{}
			hang(r)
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

func TestCallersWithTimeForAHandshakeOrARequestButNotBothGetAConnection(t *testing.T) {
	kv, stub := clientOfTLSStub(t)
	call := func() (leave func()) {
		impatient, cancel := context.WithCancel(ctx)
		result := inBackground(t, func(context.Context) error { return kv.Delete(impatient, "held") })
		return func() {
			await(t, stub.held)
			cancel()
			wantError(t, await(t, result), ErrUnknownOutcome)
		}
	}
	leave := call()
	await(t, stub.hellos)
	stub.proceed <- struct{}{}
	leave()
	await(t, stub.hellos)

	// The next call begins during the handshake of the spare connection, and must not use that up.
	leave = call()
	await(t, stub.hellos)
	close(stub.proceed)
	leave()
	eventually(t, func() bool { return idleConnections(kv) > 0 })
}

func TestANameWhoseLookupHangsHoldsUpNoCall(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]func(context.Context, *Client) error{
		"read":  func(ctx context.Context, kv *Client) error { return errorOf(kv.Get(ctx, "a")) },
		"write": func(ctx context.Context, kv *Client) error { return kv.Delete(ctx, "a") },
	} {
		t.Run(name, func(t *testing.T) {
			kv, fakes := clientOfFakes(t, 2)
			fakes[0].node.address = "hangs.invalid:1"
			kv.cluster.pool.lookup = func(ctx context.Context, host string) ([]string, error) {
				if host == "hangs.invalid" {
					<-ctx.Done()
				}
				return []string{host}, ctx.Err()
			}
			wantSuccess(t, func(ctx context.Context) error { return call(ctx, kv) })

			wantError(t, kv.SetNodes([]string{"hangs.invalid:1"}))
			wantError(t, call(ctx, kv.WithTimeout(time.Millisecond).WithRetryFor(0)), ErrUnavailable, errTimeout)
		})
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
