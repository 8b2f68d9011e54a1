package kvstore

import (
	"context"
	"net/http"
	"strings"
	"time"
)

// An Attempt is one request to one node, as [Config] reports it. A call may make several, also at the same time.
type Attempt struct {
	// Node is the host and port of the node.
	Node string
	// Path is that of the request, such as /get, or /ready for the client's own probes. It never has a key.
	Path string
	// Duration includes connecting. That of a watch ends with the head of its response.
	Duration time.Duration
	// Err is nil after a success. If another attempt has won, it matches [context.Canceled].
	Err error
}

// reservedHeaders are those that Config.Header must not set. With Accept-Encoding, a proxy may compress a value, which
// the client does not undo. The other two decide whether a write can be repeated safely. Host, Content-Length and
// Transfer-Encoding need no check, because package http writes its own.
var reservedHeaders = []string{"Accept-Encoding", "Idempotency-Key", "X-KV-Until"}

// header returns what an attempt sends besides the headers of its request. The client's own Accept and token replace
// those from Config.Header.
func (c *Config) header(ctx context.Context) (http.Header, *Error) {
	header := http.Header{}
	if c.Header != nil {
		c.Header(ctx, header)
		for _, name := range reservedHeaders {
			if len(header.Values(name)) > 0 {
				return nil, &Error{Kind: ErrInvalid, Message: "only the client may set the header " + name}
			}
		}
	}
	header.Set("Accept", "application/json")
	token := c.Token
	if c.TokenFunc != nil {
		token = c.TokenFunc()
	}
	token, failure := trimToken(token)
	if token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	return header, failure
}

func trimToken(token string) (string, *Error) {
	token = strings.TrimSpace(token)
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", &Error{Kind: ErrInvalid, Message: "the token must consist of printable ASCII characters without spaces"}
	}
	return token, nil
}

func (a *attempt) report(ctx context.Context, failure *Error) {
	onAttempt := a.node.config.OnAttempt
	if onAttempt == nil {
		return
	}
	report := Attempt{Node: a.node.host, Path: a.request.path, Duration: time.Since(a.startedAt)}
	if failure != nil {
		report.Err = failure
	}
	onAttempt(ctx, report)
}
