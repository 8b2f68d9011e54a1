package kvstore

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

type traceKey struct{}

func TestAHeaderComesFromTheContextOfTheCallAndReplacesNoneOfTheClient(t *testing.T) {
	requests := make(chan *http.Request, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { requests <- r }))
	t.Cleanup(server.Close)
	names := []string{"traceparent", "Accept", "Authorization", "Host", "Content-Length", "Transfer-Encoding"}
	kv := must(New(Config{Nodes: []string{server.URL}, Token: "ours", Header: func(ctx context.Context, h http.Header) {
		for _, name := range names {
			h.Set(name, ctx.Value(traceKey{}).(string))
		}
	}}))
	t.Cleanup(kv.Close)
	wantError(t, kv.Delete(context.WithValue(ctx, traceKey{}, "7"), "a"))
	r := await(t, requests)
	got := fmt.Sprintln(r.Header["Traceparent"], r.Header["Accept"], r.Header["Authorization"], r.ContentLength)
	if got != "[7] [application/json] [Bearer ours] 0\n" || r.Host != server.Listener.Addr().String() {
		t.Fatal(got, r.Host)
	}
}

func TestAClientTakesATokenOrAFunctionButNotBoth(t *testing.T) {
	config := Config{Nodes: []string{"localhost:1"}, Token: "a", TokenFunc: func() string { return "b" }}
	wantError(t, errorOf(New(config)), ErrInvalid)
}

func TestAProgramCannotSetTheHeadersOfRepeatedWrites(t *testing.T) {
	for _, name := range []string{"accept-encoding", "idempotency-key", "x-kv-until"} {
		set := func(_ context.Context, header http.Header) { header.Set(name, "1") }
		kv := must(New(Config{Nodes: []string{"localhost:1"}, Header: set}))
		t.Cleanup(kv.Close)
		wantError(t, kv.Delete(ctx, "a"), ErrInvalid)
	}
}
