package kvstore

// This file makes calls for tests/cluster/clients/drivers.py. A request is a line of JSON, and so is its reply.

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"iter"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"
)

type object = map[string]any

// A driver has the clients, iterators, leases and mirrors, which requests name by their index.
type driver struct {
	mu      sync.Mutex
	objects []any
}

type driverRequest struct {
	ID, Object int
	Method     string
	Args       []json.RawMessage
}

// driverOptions are those of any call, or the fields of an item.
type driverOptions struct {
	Token, Consistency, Condition, IdempotencyKey, TTL string
	IfValue                                            *string
	GuardOf                                            *int
	Key, Start, End, After, At, Hooks                  string
	TimeoutMs, RetryForMs                              *float64
	Ends, Min, Max                                     *int64
	By                                                 *driverInteger
	Value                                              *driverBytes
	Limit, PageRows                                    int
	Reverse, Delete                                    bool
	Receipts                                           *bool
	TLS                                                *struct{ CA string }
}

type driverBytes []byte

func (b *driverBytes) UnmarshalJSON(data []byte) error {
	if data[0] == '"' {
		*b = []byte(decode[string](data))
	} else {
		*b = must(hex.DecodeString(decode[map[string]string](data)["$bytes"]))
	}
	return nil
}

type driverInteger int64

func (n *driverInteger) UnmarshalJSON(data []byte) error {
	if data[0] == '{' {
		data = []byte(decode[map[string]string](data)["$integer"])
	}
	*n = driverInteger(decode[int64](data))
	return nil
}

func decode[T any](data []byte) (value T) {
	err := json.Unmarshal(data, &value)
	return must(value, err)
}

func drive() {
	var d driver
	var output sync.Mutex
	for decoder := json.NewDecoder(os.Stdin); decoder.More(); {
		var r driverRequest
		must(0, decoder.Decode(&r))
		go func() {
			result, err := d.serve(r)
			reply := object{"result": result}
			if err != nil {
				reply = encodeError(err)
			}
			reply["id"] = r.ID
			output.Lock()
			defer output.Unlock()
			must(0, json.NewEncoder(os.Stdout).Encode(reply))
		}()
	}
}

func (d *driver) add(value any) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.objects = append(d.objects, value)
	return len(d.objects) - 1
}

func (d *driver) addResult(value any, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	return d.add(value), nil
}

func (d *driver) all() []any {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.objects
}

func (d *driver) serve(r driverRequest) (any, error) {
	switch r.Method {
	case "open":
		return d.open(decode[[]string](r.Args[0]), decode[driverOptions](r.Args[1]))
	case "skip":
		d.awaitProbes()
		skip(milliseconds(decode[float64](r.Args[0])))
		return nil, nil
	}
	switch target := d.all()[r.Object].(type) {
	case func() (any, error):
		return target()
	case *Lease:
		return callLease(target, r.Method)
	case *Mirror:
		return callMirror(target, r.Method), nil
	}
	kv, options := d.all()[r.Object].(*Client), decode[driverOptions](r.Args[len(r.Args)-1])
	result, err := d.call(kv, r.Method, r.Args, options)
	if errors.Is(err, ErrNotFound) {
		return nil, nil
	}
	return result, err
}

func (d *driver) open(nodes []string, o driverOptions) (any, error) {
	config := Config{Nodes: nodes, Token: o.Token}
	if o.TLS != nil {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM([]byte(o.TLS.CA))
	}
	if o.Hooks != "" {
		addHooks(&config, o.Hooks)
	}
	kv, err := New(config)
	if err != nil {
		return nil, err
	}
	return d.add(o.configure(kv)), nil
}

// addHooks sets the functions that hooks.py describes. They fail by returning a text that no header can have.
func addHooks(config *Config, folder string) {
	read := func(name string) string {
		if os.Remove(filepath.Join(folder, name+".fails")) == nil {
			return "two\nlines"
		}
		return string(must(os.ReadFile(filepath.Join(folder, name))))
	}
	config.TokenFunc = func() string { return read("token") }
	config.Header = func(_ context.Context, header http.Header) { header.Set("traceparent", read("traceparent")) }
	attempts := must(os.OpenFile(filepath.Join(folder, "attempts"), os.O_WRONLY|os.O_APPEND, 0))
	config.OnAttempt = func(_ context.Context, a Attempt) {
		var name any
		if a.Err != nil {
			name = encodeError(a.Err)["error"]
		}
		must(0, json.NewEncoder(attempts).Encode([]any{a.Node, a.Path, a.Duration.Seconds(), name}))
	}
}

func (d *driver) awaitProbes() {
	for _, value := range d.all() {
		if kv, ok := value.(*Client); ok {
			for _, n := range kv.cluster.allNodes() {
				for n.health().isProbed {
					time.Sleep(time.Millisecond)
				}
			}
		}
	}
}

func (d *driver) call(kv *Client, method string, args []json.RawMessage, o driverOptions) (any, error) {
	key := func() string { return decode[string](args[0]) }
	duration := func(index int) time.Duration { return must(time.ParseDuration(decode[string](args[index]))) }
	get, mget, scan := kv.Get, kv.MGet, kv.Scan
	if past := kv.At(o.At); o.At != "" {
		get, mget, scan = past.Get, past.MGet, past.Scan
	}
	switch method {
	case "get":
		row, err := get(ctx, key())
		return encodeRow(row), err
	case "mget":
		rows, err := mget(ctx, decode[[]string](args[0])...)
		return encodeRows(rows), err
	case "put":
		return kv.Put(ctx, key(), decode[driverBytes](args[1]), o.options()...)
	case "delete":
		return nil, kv.Delete(ctx, key(), o.options()...)
	case "incr":
		return kv.Incr(ctx, key(), int64(*o.By), o.options()...)
	case "expire":
		return kv.Expire(ctx, key(), duration(1), o.options()...)
	case "batch":
		var items []Item
		for key, value := range decode[map[string]*driverBytes](args[0]) {
			items = append(items, driverOptions{Key: key, Value: value, Delete: value == nil}.item())
		}
		return nil, kv.Batch(ctx, items, o.options()...)
	case "transaction":
		var items []Item
		for _, fields := range decode[[]driverOptions](args[0]) {
			if fields.GuardOf != nil {
				items = append(items, d.all()[*fields.GuardOf].(*Lease).Guard())
			} else {
				items = append(items, fields.item())
			}
		}
		results, err := kv.TransactionWith(ctx, items, o.options()...)
		return encodeResults(results), err
	case "scan":
		keys := Range{key(), o.Start, o.End, o.After, o.Reverse, o.Limit, o.PageRows}
		return d.add(stepper(scan(ctx, keys), encodeRow)), nil
	case "watch":
		return d.add(stepper(kv.Watch(ctx, WatchOptions{Prefix: key()}), encodeEvent)), nil
	case "mirror":
		return d.addResult(kv.Mirror(ctx, key()))
	case "lock":
		return d.addResult(kv.Lock(ctx, key(), duration(1)))
	case "tryLock":
		return d.addResult(kv.TryLock(ctx, key(), duration(1)))
	case "campaign":
		return d.addResult(kv.Campaign(ctx, key(), decode[string](args[1]), duration(2)))
	case "leader":
		return kv.Leader(ctx, key())
	case "withOptions":
		return d.add(o.configure(kv)), nil
	case "setNodes":
		return nil, kv.SetNodes(decode[[]string](args[0]))
	case "close":
		kv.Close()
		return nil, nil
	}
	panic("unknown method: " + method)
}

func callLease(lease *Lease, method string) (any, error) {
	switch method {
	case "token":
		return lease.Token(), nil
	case "isHeld":
		return lease.Context().Err() == nil, nil
	case "release":
		return nil, lease.Release(ctx)
	}
	panic("unknown method: " + method)
}

func callMirror(mirror *Mirror, method string) any {
	switch method {
	case "rows":
		return encodeRows(mirror.Rows())
	case "ageMs":
		return mirror.Age().Seconds() * 1000
	case "stop":
		mirror.Close()
		return nil
	}
	panic("unknown method: " + method)
}

// stepper returns the method "next" of an iterator. It leaves out the values that are encoded as nil.
func stepper[T any](values iter.Seq2[T, error], encode func(T) object) func() (any, error) {
	next, _ := iter.Pull2(values)
	return func() (any, error) {
		for {
			value, err, ok := next()
			if !ok || errors.Is(err, ErrClosed) {
				return object{"done": true}, nil
			}
			if encoded := encode(value); encoded != nil || err != nil {
				return object{"done": false, "value": encoded}, err
			}
		}
	}
}

func milliseconds(ms float64) time.Duration {
	return time.Duration(ms * float64(time.Millisecond))
}

func (o driverOptions) configure(kv *Client) *Client {
	if o.TimeoutMs != nil {
		kv = kv.WithTimeout(milliseconds(*o.TimeoutMs))
	}
	if o.RetryForMs != nil {
		kv = kv.WithRetryFor(milliseconds(*o.RetryForMs))
	}
	if o.Receipts != nil {
		kv = kv.WithReceipts(*o.Receipts)
	}
	if o.Consistency != "" {
		kv = kv.WithConsistency(Consistency(o.Consistency))
	}
	return kv
}

func (o driverOptions) options() (options []Option) {
	if o.Condition != "" {
		options = append(options, If(Condition(o.Condition)))
	}
	if o.IfValue != nil {
		options = append(options, IfValue(*o.IfValue))
	}
	if o.IdempotencyKey != "" {
		options = append(options, IdempotencyKey(o.IdempotencyKey))
	}
	if o.TTL != "" {
		options = append(options, TTL(must(time.ParseDuration(o.TTL))))
	}
	if o.Ends != nil {
		options = append(options, ExpiresAt(time.UnixMilli(*o.Ends)))
	}
	if o.Min != nil {
		options = append(options, Min(*o.Min))
	}
	if o.Max != nil {
		options = append(options, Max(*o.Max))
	}
	return options
}

func (o driverOptions) item() Item {
	switch {
	case o.Value != nil:
		return PutItem(o.Key, *o.Value, o.options()...)
	case o.By != nil:
		return IncrItem(o.Key, int64(*o.By), o.options()...)
	case o.Delete:
		return DeleteItem(o.Key, o.options()...)
	}
	return GetItem(o.Key, o.options()...)
}

func encodeRow(row Row) object {
	var ttl any
	if row.TTL != 0 {
		ttl = row.TTL.Seconds()
	}
	return object{"$row": []any{row.Key, hex.EncodeToString(row.Value), row.Version, ttl}}
}

func encodeRows(rows map[string]Row) object {
	encoded := object{}
	for key, row := range rows {
		encoded[key] = encodeRow(row)
	}
	return encoded
}

func encodeResults(results []Result) []object {
	encoded := []object{}
	for _, result := range results {
		fields := object{"key": result.Key, "version": result.Version}
		if result.HasValue {
			fields["row"] = encodeRow(result.Row)
		}
		encoded = append(encoded, fields)
	}
	return encoded
}

func encodeEvent(event Event) object {
	return map[EventKind]object{
		StateBegin: {"state": "begin"},
		StateEnd:   {"state": "end"},
		Changed:    {"key": event.Key, "version": event.Version},
		Deleted:    {"key": event.Key, "deleted": true},
		Checkpoint: {"next": event.Next},
	}[event.Kind]
}

func encodeError(err error) object {
	if errors.Is(err, ErrLeaseLost) {
		return object{"error": "LeaseLost", "message": err.Error()}
	}
	var details *Error
	if !errors.As(err, &details) {
		panic(err)
	}
	name := map[error]string{
		ErrConditionFailed: "ConditionFailed",
		ErrUnknownOutcome:  "UnknownOutcome",
		ErrUnavailable:     "Unavailable",
		ErrRefused:         "KvError",
		ErrInvalid:         "TypeError",
	}[details.Kind]
	return object{"error": name, "message": err.Error(), "code": details.Code, "items": encodeResults(details.Items)}
}
