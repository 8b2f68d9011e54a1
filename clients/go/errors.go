package kvstore

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// The kinds of error, for [errors.Is]. If a context has ended a call, the error also matches that of the context.
var (
	// ErrNotFound means that the key has no value.
	ErrNotFound = errors.New("kvstore: not found")
	// ErrConditionFailed means that a condition or a bound is false, so nothing was applied.
	ErrConditionFailed = errors.New("kvstore: condition failed")
	// ErrUnknownOutcome means that the write, or a part of a batch, may have been applied, or may still be.
	ErrUnknownOutcome = errors.New("kvstore: unknown outcome")
	// ErrUnavailable means that no node has served the request in time. Nothing was written.
	ErrUnavailable = errors.New("kvstore: unavailable")
	// ErrRefused means that a retry would not help, as with a wrong token. Nothing was written.
	ErrRefused = errors.New("kvstore: refused")
	// ErrInvalid means that an address, a key or an option is invalid. Nothing was sent.
	ErrInvalid = errors.New("kvstore: invalid argument")
	// ErrClosed means that [Client.Close] has ended a watch or a lease.
	ErrClosed = errors.New("kvstore: client closed")
	// ErrLeaseLost means that a lease was not renewed in time, or that somebody else has written its key.
	ErrLeaseLost = errors.New("kvstore: lease lost")
)

// Error has the details of a failed request, for [errors.As].
type Error struct {
	// Kind is one of the errors of this package, such as [ErrUnavailable].
	Kind error
	// Status is the HTTP status, or 0 if there was no answer.
	Status int
	// Code is one of those in docs/errors.md, or empty if no node has given one.
	Code    string
	Message string
	// Items has the items of a transaction that cannot be applied, with what a read of their keys has found.
	Items []Result
	// TTL is the time that the counter has left after an increment that would exceed a bound.
	TTL time.Duration
	// RetryAfter is how long the node has asked its clients to wait.
	RetryAfter time.Duration

	cause error
	// version is that of the key after a false condition.
	version string
	// isHedged is true if the request had further attempts at the same time.
	isHedged bool
}

func (e *Error) Error() string {
	if e.cause == nil {
		return fmt.Sprintf("%v: %s", e.Kind, e.Message)
	}
	return fmt.Sprintf("%v: %s: %v", e.Kind, e.Message, e.cause)
}

// Is reports whether the error is of this kind.
func (e *Error) Is(kind error) bool {
	return kind == e.Kind
}

// Unwrap returns the error of the context or the network, if one has caused the failure.
func (e *Error) Unwrap() error {
	return e.cause
}

// isNodeFailure reports whether the next request should go to another node.
func isNodeFailure(err error) bool {
	return errors.Is(err, ErrUnavailable) || errors.Is(err, ErrUnknownOutcome)
}

func invalid(format string, arguments ...any) error {
	return &Error{Kind: ErrInvalid, Message: fmt.Sprintf(format, arguments...)}
}

func unavailable(message string, cause error) *Error {
	return &Error{Kind: ErrUnavailable, Message: message, cause: cause}
}

// unanswered returns the error for a request that was sent, and has no usable answer.
func unanswered(r *request, message string, cause error) *Error {
	if r.isWrite {
		return &Error{Kind: ErrUnknownOutcome, Message: message, cause: cause}
	}
	return unavailable(message, cause)
}

func malformed(r *request, cause error) *Error {
	return unanswered(r, "the answer to "+r.path+" is malformed", cause)
}

// failure classifies an answer that is no success.
func (a *answer) failure(isWrite bool) *Error {
	var body struct {
		Error, Message, Outcome string
		FailedItems             []int `json:"failed_items"`
		Items                   []line
	}
	// The answers of a proxy, and a few of a node, are not JSON.
	_ = json.Unmarshal(a.body, &body)
	return &Error{
		Kind:       a.kind(isWrite, body.Error, body.Outcome, body.FailedItems != nil),
		Status:     a.status,
		Code:       body.Error,
		Message:    fmt.Sprintf("%d: %s", a.status, cmp.Or(body.Message, strings.TrimSpace(string(a.body)))),
		Items:      a.results(body.Items),
		TTL:        a.seconds("X-KV-TTL"),
		RetryAfter: a.seconds("Retry-After"),
		version:    a.header.Get("X-KV-Version"),
	}
}

func (a *answer) kind(isWrite bool, code, outcome string, hasFailedItems bool) error {
	// A gateway's error can be JSON with a field "error" too, so only these two forms prove a refusal.
	isFromNode := a.header.Get("Server") == "kvstore"
	isPlainRefusal := a.status == http.StatusServiceUnavailable && isFromNode && !json.Valid(a.body)
	isRefusal := isPlainRefusal || outcome == "not_applied" && !hasFailedItems
	if isWrite && (outcome == "unknown" || a.status >= 500 && !isRefusal) {
		return ErrUnknownOutcome
	}
	if a.status == http.StatusNotFound && code == "not_found" {
		return ErrNotFound
	}
	switch a.status {
	case http.StatusPreconditionFailed:
		return ErrConditionFailed
	case http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return ErrUnavailable
	}
	return ErrRefused
}
