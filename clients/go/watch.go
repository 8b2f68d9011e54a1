package kvstore

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"net/url"
	"time"
)

// A watch asks for a line every second, so a silence of this length means that its connection is broken.
const heartbeatSilence = 4 * time.Second

// WatchOptions say what a watch follows. The zero value follows all keys.
type WatchOptions struct {
	// Prefix selects the keys that begin with it, and Key a single key instead.
	Prefix, Key string
	// After resumes an earlier watch at the Next of one of its events.
	After string
	// Failover is how long to stay with a node that reaches too few replicas, before another is tried.
	Failover time.Duration
}

// An EventKind says what an [Event] means.
type EventKind int

// The kinds of event.
const (
	// StateBegin may come at any time. All values follow it up to StateEnd, and replace those that came before.
	StateBegin EventKind = iota + 1
	StateEnd
	// Changed has a key with its value.
	Changed
	// Deleted has a key that was deleted or has expired.
	Deleted
	// Checkpoint only has a Next, and perhaps a WaitingFor.
	Checkpoint
	// Interrupted says why the watch reconnects. It may then repeat the changes since the last Next.
	Interrupted
)

// An Event is one step of a watch.
type Event struct {
	Kind EventKind
	Row
	// Next is the token with which [WatchOptions] resume behind this event. Only some events have one.
	Next string
	// Reason says for people why the state is sent, or why the watch was interrupted.
	Reason string
	// WaitingFor names a member that is down, while the node reaches too few replicas.
	WaitingFor string
}

// Watch yields the present values of some keys, and then their changes. It resumes after failures, and ends only with
// an error: that of the context, [ErrClosed], or one that no retry would change.
func (c *Client) Watch(ctx context.Context, options WatchOptions) iter.Seq2[Event, error] {
	open := c.cluster.untilClosed()
	return func(yield func(Event, error) bool) {
		ctx, cancel := alsoUntil(ctx, open)
		defer cancel(nil)
		w := watch{c.cluster, options, func(event Event) bool { return yield(event, nil) }}
		if err := w.run(ctx); err != nil {
			yield(Event{}, err)
		}
	}
}

// A watch keeps its last token in options.After. Its methods return nil once yield has returned false.
type watch struct {
	cluster *cluster
	options WatchOptions
	yield   func(Event) bool
}

func (w *watch) run(ctx context.Context) error {
	if err := checkKeys(w.options.Prefix, w.options.Key); err != nil {
		return err
	}
	for ctx.Err() == nil {
		// A watch stays with its node, so it waits for the choice.
		if probe := w.cluster.rebalance(); probe != nil {
			<-probe
		}
		failure := w.follow(ctx)
		switch {
		case failure == nil:
			return nil
		case ctx.Err() != nil:
			continue
		case failure.Kind != ErrUnavailable:
			return failure
		}
		if err := w.cluster.checkCertificates(); err != nil {
			return err
		}
		w.cluster.probeSilentNodes()
		if !w.yield(Event{Kind: Interrupted, Reason: failure.Error()}) {
			return nil
		}
		sleep(ctx, ctx, w.cluster.pauseAfter(failure, longestBackoff))
	}
	return endOf(ctx)
}

// endOf returns the error of a context from alsoUntil.
func endOf(ctx context.Context) error {
	if errors.Is(context.Cause(ctx), ErrClosed) {
		return ErrClosed
	}
	return ctx.Err()
}

// follow yields the events of one connection.
func (w *watch) follow(ctx context.Context) *Error {
	answer, failure := w.cluster.race(ctx, w.cluster.bestNode(), w.request(), limits{timeout: heartbeatSilence}, func() {})
	if failure != nil {
		return failure
	}
	n, s := answer.node, answer.stream
	defer s.conn.close()
	defer context.AfterFunc(ctx, s.conn.close)()
	s.conn.silence = heartbeatSilence
	failure, err := w.read(ctx, s.body)
	if err != nil {
		return unavailable("no answer from "+n.host, s.attempt.recordSilence(ctx, err))
	}
	if failure != nil {
		n.markFailed()
	}
	return failure
}

func (w *watch) request() *request {
	o, query := w.options, url.Values{"heartbeat": {"1s"}}
	for name, value := range map[string]string{"prefix": o.Prefix, "key": o.Key, "after": o.After} {
		if value != "" {
			query.Set(name, value)
		}
	}
	if o.Failover != 0 {
		query.Set("failover", formatDuration(o.Failover))
	}
	return &request{path: "/watch", query: query, isWatch: true}
}

// read yields the events of a stream. It returns why the node has ended it, or the error of the connection.
func (w *watch) read(ctx context.Context, body io.Reader) (*Error, error) {
	// Unlike a bufio.Scanner, a Reader takes lines of any length.
	for reader := bufio.NewReader(body); ctx.Err() == nil; {
		text, err := reader.ReadBytes('\n')
		if err == io.EOF {
			return unavailable("the stream has ended", nil), nil
		} else if err != nil {
			return nil, err
		}
		var l watchLine
		if err := json.Unmarshal(text, &l); err != nil {
			return &Error{Kind: ErrRefused, Message: "a line of the watch is malformed", cause: err}, nil
		}
		if l.Error != "" {
			return &Error{Kind: ErrUnavailable, Code: l.Error, Message: l.Message}, nil
		}
		w.options.After = cmp.Or(l.Next, w.options.After)
		if !w.yield(l.event()) {
			return nil, nil
		}
	}
	return nil, ctx.Err()
}

type watchLine struct {
	line
	State, Reason, Next, Error, Message string
	Deleted                             bool
	WaitingFor                          string `json:"waiting_for"`
}

func (l watchLine) event() Event {
	event := Event{Kind: Checkpoint, Row: l.row(time.Now()), Next: l.Next, Reason: l.Reason, WaitingFor: l.WaitingFor}
	switch {
	case l.State == "begin":
		event.Kind = StateBegin
	case l.State == "end":
		event.Kind = StateEnd
	case l.Deleted:
		event.Kind = Deleted
	case l.hasValue():
		event.Kind = Changed
	}
	return event
}
