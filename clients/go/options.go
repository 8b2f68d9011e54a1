package kvstore

import (
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Forever is the time to live of a value that does not expire, even if a prefix rule supplies a default.
const Forever time.Duration = math.MaxInt64

const idempotencyHeader = "Idempotency-Key"

// A Condition must be true for a write to be applied.
type Condition string

// The conditions that name no version.
const (
	Absent  Condition = "absent"
	Present Condition = "present"
	Any     Condition = "any"
)

// Version returns the condition that nobody has written a key since this version. Its value may have expired.
func Version(version string) Condition {
	return Condition(version)
}

// Unchanged returns the condition that a key is still as [Client.Get] has found it. For the zero Row, which comes with
// [ErrNotFound], that is [Absent].
func Unchanged(row Row) Condition {
	if row.Version == "" {
		return Absent
	}
	return Condition("present," + row.Version)
}

// An Option modifies a write. A call fails with [ErrInvalid] if it does not take one of its options.
type Option struct {
	// name is that of the function that has returned the option.
	name      string
	parameter string
	// value is a string or a json.Number.
	value any
	err   error
}

// If applies a write only if the condition is true. Otherwise the error is [ErrConditionFailed].
func If(condition Condition) Option {
	if condition == "" {
		return Option{err: invalid("the condition is empty")}
	}
	return Option{name: "If", parameter: "if", value: string(condition)}
}

// IfValue applies a transaction only if the key of its item has exactly this value, which must be UTF-8. Otherwise the
// error is [ErrConditionFailed].
func IfValue(text string) Option {
	if !utf8.ValidString(text) {
		return Option{err: invalid("the value in a condition must be UTF-8")}
	}
	return Option{name: "IfValue", parameter: "if_value", value: text}
}

// TTL lets a value expire after this time, which is from 100 ms to 10 years, or [Forever].
func TTL(ttl time.Duration) Option {
	if ttl < time.Millisecond {
		return Option{err: invalid("a time to live of %v is too short", ttl)}
	}
	if ttl == Forever {
		return Option{name: "TTL", parameter: "ttl", value: "none"}
	}
	return Option{name: "TTL", parameter: "ttl", value: formatDuration(ttl)}
}

// ExpiresAt lets a value expire at this time. One in the past deletes the key.
func ExpiresAt(at time.Time) Option {
	if at.UnixMilli() <= 0 {
		return Option{err: invalid("the expiry %v is not after 1970", at)}
	}
	return Option{name: "ExpiresAt", parameter: "ends", value: number(at.UnixMilli())}
}

// KeepTTL lets a put keep the expiry of the value that it replaces.
func KeepTTL() Option {
	return Option{name: "KeepTTL", parameter: "ttl", value: "keep"}
}

// Min fails an increment with [ErrConditionFailed] if its result would be below the bound.
func Min(bound int64) Option {
	return Option{name: "Min", parameter: "min", value: number(bound)}
}

// Max fails an increment with [ErrConditionFailed] if its result would be above the bound.
func Max(bound int64) Option {
	return Option{name: "Max", parameter: "max", value: number(bound)}
}

// IdempotencyKey lets a write take effect once, even if you call it again within a day, as after [ErrUnknownOutcome].
func IdempotencyKey(key string) Option {
	if key == "" || strings.ContainsFunc(key, func(r rune) bool { return r < ' ' || r > '~' }) {
		return Option{err: invalid("an idempotency key must consist of printable ASCII characters")}
	}
	return Option{name: "IdempotencyKey", parameter: idempotencyHeader, value: key}
}

// parameters returns the values of the options by their names in a request.
func parameters(options []Option, allowed ...string) (map[string]any, error) {
	values := map[string]any{}
	for _, option := range options {
		switch {
		case option.err != nil:
			return nil, option.err
		case !slices.Contains(allowed, option.name):
			return nil, invalid("the option %q is not one of %v", option.name, allowed)
		case values[option.parameter] != nil:
			return nil, invalid("two options set %q", option.parameter)
		}
		values[option.parameter] = option.value
	}
	return values, nil
}

func (r *request) apply(options []Option, allowed ...string) error {
	values, err := parameters(options, allowed...)
	for name, value := range values {
		if name == idempotencyHeader {
			r.header.Set(name, fmt.Sprint(value))
		} else {
			r.query.Set(name, fmt.Sprint(value))
		}
	}
	return err
}

// checkKeys refuses keys that are not UTF-8, which encoding/json would turn into other keys.
func checkKeys(keys ...string) error {
	for _, key := range keys {
		if !utf8.ValidString(key) {
			return invalid("the key %q is not UTF-8", key)
		}
	}
	return nil
}

func number(n int64) json.Number {
	return json.Number(strconv.FormatInt(n, 10))
}

func formatDuration(d time.Duration) string {
	return fmt.Sprintf("%dms", d.Milliseconds())
}
