package kvstore

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"slices"
)

// An Item is one step of a transaction or a batch.
type Item struct {
	key string
	// action is the field of the request that makes the item a write, or empty for a read.
	action  string
	operand any
	options []Option
}

// GetItem reads a key. It takes [If] and [IfValue].
func GetItem(key string, options ...Option) Item {
	return Item{key: key, options: options}
}

// PutItem writes a value, which may be empty. It takes [If], [IfValue], [TTL], [ExpiresAt] and [KeepTTL].
func PutItem(key string, value []byte, options ...Option) Item {
	return Item{key, "base64", base64.StdEncoding.EncodeToString(value), options}
}

// DeleteItem deletes a key. It takes [If] and [IfValue].
func DeleteItem(key string, options ...Option) Item {
	return Item{key, "delete", true, options}
}

// IncrItem adds to a counter. It takes [If], [IfValue], [Min] and [Max], and for a new counter [TTL] or [ExpiresAt].
func IncrItem(key string, by int64, options ...Option) Item {
	return Item{key, "by", by, options}
}

// The options that the items of each action take. A batch takes no other actions.
var (
	transactionOptions = map[string][]string{
		"":       {"If", "IfValue"},
		"delete": {"If", "IfValue"},
		"base64": {"If", "IfValue", "TTL", "ExpiresAt", "KeepTTL"},
		"by":     {"If", "IfValue", "Min", "Max", "TTL", "ExpiresAt"},
	}
	batchOptions = map[string][]string{"delete": {}, "base64": {"TTL", "ExpiresAt"}}
)

func encodeItems(items []Item, optionsByAction map[string][]string) ([]byte, error) {
	encoded := make([]map[string]any, len(items))
	for index, item := range items {
		allowed, ok := optionsByAction[item.action]
		if !ok {
			return nil, invalid("a batch can only put and delete")
		}
		if err := checkKeys(item.key); err != nil {
			return nil, err
		}
		fields, err := parameters(item.options, allowed...)
		if err != nil {
			return nil, err
		}
		fields["key"] = item.key
		if item.action != "" {
			fields[item.action] = item.operand
		}
		encoded[index] = fields
	}
	return toJSON(map[string]any{"items": encoded}), nil
}

// A Result is the state of an item's key. Only a read and an increment can have a value.
type Result struct {
	Row
	// HasValue tells an empty value from none.
	HasValue bool
}

func (a *answer) results(lines []line) []Result {
	at := a.nodeTime()
	var results []Result
	for _, l := range lines {
		results = append(results, Result{l.row(at), l.hasValue()})
	}
	return results
}

// Transaction applies all items or none, and returns their results in the same order. After [ErrConditionFailed], the
// [Error] lists the items that have failed. A transaction that only reads is retried like any read.
func (c *Client) Transaction(ctx context.Context, items ...Item) ([]Result, error) {
	return c.TransactionWith(ctx, items)
}

// TransactionWith is like [Client.Transaction], and takes [IdempotencyKey].
func (c *Client) TransactionWith(ctx context.Context, items []Item, options ...Option) ([]Result, error) {
	body, err := encodeItems(items, transactionOptions)
	if err != nil {
		return nil, err
	}
	r := c.atLeastQuorum().newRequest("/txn")
	r.body = body
	if err := r.apply(options, "IdempotencyKey"); err != nil {
		return nil, err
	}
	for _, item := range items {
		if item.action != "" {
			r.isWrite = true
			r.lockedKeys = append(r.lockedKeys, item.key)
		}
	}
	answer, err := c.send(ctx, r)
	if err != nil {
		return nil, err
	}
	var decoded struct{ Items []line }
	if err := json.Unmarshal(answer.body, &decoded); err != nil {
		return nil, malformed(r, err)
	}
	if slices.ContainsFunc(decoded.Items, func(l line) bool { return l.Bytes != nil }) {
		return nil, unanswered(r, "the transaction was applied, but the values that it has read were lost", nil)
	}
	return answer.results(decoded.Items), nil
}

// Batch puts and deletes many keys. Unlike a transaction, it is not atomic, and its items take no conditions. [TTL] or
// [ExpiresAt] gives a default to its values.
func (c *Client) Batch(ctx context.Context, items []Item, options ...Option) error {
	body, err := encodeItems(items, batchOptions)
	if err != nil {
		return err
	}
	r := c.newRequest("/batch")
	r.body, r.isWrite = body, true
	if err := r.apply(options, "TTL", "ExpiresAt"); err != nil {
		return err
	}
	_, err = c.send(ctx, r)
	return err
}
