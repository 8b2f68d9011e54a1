package kvstore

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
)

type traceKey struct{}

func TestEachAttemptGetsATokenAndHeadersAndIsReported(t *testing.T) {
	headers := make(chan http.Header, 2)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if headers <- r.Header; r.Header.Get("Authorization") == "Bearer old" {
			refuse(w, "busy")
		}
	}))
	t.Cleanup(server.Close)
	tokens := []string{"old", " new\n", "not valid"}
	var attempts []Attempt
	kv := must(New(Config{
		Nodes: []string{server.URL},
		TokenFunc: func() (token string) {
			token, tokens = tokens[0], tokens[1:]
			return token
		},
		Header: func(ctx context.Context, header http.Header) {
			header.Set("traceparent", ctx.Value(traceKey{}).(string))
			header.Set("Accept", "text/html")
		},
		OnAttempt: func(_ context.Context, attempt Attempt) { attempts = append(attempts, attempt) },
	}))
	t.Cleanup(kv.Close)
	traced := context.WithValue(ctx, traceKey{}, "trace-1")
	wantError(t, kv.Delete(traced, "a"))
	wantError(t, kv.Delete(traced, "a"), ErrInvalid)

	for _, want := range []string{"Bearer old", "Bearer new"} {
		got := await(t, headers)
		if got.Get("Authorization") != want || got.Get("traceparent") != "trace-1" || got.Get("Accept") != "application/json" {
			t.Fatal(got)
		}
	}
	if len(attempts) != 2 || attempts[0].Node != server.Listener.Addr().String() || attempts[0].Path != "/delete" {
		t.Fatal(attempts)
	}
	wantError(t, attempts[0].Err, ErrUnavailable)
	wantError(t, attempts[1].Err)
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
