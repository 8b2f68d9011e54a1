package kvstore

import (
	"cmp"
	"context"
	"iter"
	"math"
	"net/url"
	"strconv"
	"strings"
)

const (
	defaultPageRows = 1000
	// A node accepts a query of 16 KiB. This leaves room for the parameters that are not keys.
	encodedKeysMax = 16_000
	// A cursor takes up to 5.4 KiB of a query.
	encodedRangeMax = 10_000
)

// A Range selects the rows of a scan. The zero Range has all rows.
type Range struct {
	Prefix string
	// Start is the lowest key and End the highest, also with Reverse. Both are included.
	Start, End string
	// After continues an earlier scan behind its last key, in either direction.
	After string
	// Reverse begins at the highest key.
	Reverse bool
	// Limit is the most rows in all, or 0 for no limit.
	Limit int
	// PageRows is the most rows in one request, or 0 for 1,000.
	PageRows int
}

// Scan yields rows in key order, and fetches them one page at a time. It ends after an error, and the rows are then
// incomplete.
func (c *Client) Scan(ctx context.Context, keys Range) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		if err := c.scan(ctx, keys.narrowed(), func(row Row) bool { return yield(row, nil) }); err != nil {
			yield(Row{}, err)
		}
	}
}

func (c *Client) scan(ctx context.Context, keys Range, yield func(Row) bool) error {
	if err := keys.check(); err != nil {
		return err
	}
	rowsLeft := cmp.Or(keys.Limit, math.MaxInt)
	for cursor := ""; ; {
		r := c.newRequest("/scan")
		keys.setPage(r.query, cursor, rowsLeft)
		rows, next, err := c.readRows(ctx, r)
		if err != nil {
			return err
		}
		for _, row := range rows {
			if ctx.Err() != nil {
				return unavailable("the scan was ended", ctx.Err())
			}
			if row.Key == keys.After {
				continue
			}
			if rowsLeft--; !keys.contains(row.Key) || !yield(row) || rowsLeft == 0 {
				return nil
			}
		}
		if cursor = next; cursor == "" {
			return nil
		}
	}
}

func (r Range) check() error {
	if r.Limit < 0 || r.PageRows < 0 {
		return invalid("Limit and PageRows cannot be negative")
	}
	return checkKeys(r.Prefix, r.Start, r.End, r.After)
}

// narrowed moves the first bound to After. A node knows only bounds that are included, so that key may come back.
func (r Range) narrowed() Range {
	if !r.Reverse {
		r.Start = max(r.Start, r.After)
	} else if r.After != "" {
		r.End = min(cmp.Or(r.End, r.After), r.After)
	}
	return r
}

// setPage sets the parameters of a page. If the keys are too long for a query, the page may run past the range.
func (r Range) setPage(query url.Values, cursor string, rowsLeft int) {
	firstName, first, lastName, last := "start", r.Start, "end", r.End
	if r.Reverse {
		query.Set("reverse", "true")
		firstName, first, lastName, last = lastName, last, firstName, first
	}
	if encodedLen(r.Prefix+first+last) <= encodedRangeMax {
		query.Set(lastName, last)
	}
	pageRows := cmp.Or(r.PageRows, defaultPageRows)
	rows := min(rowsLeft, pageRows)
	if cursor == "" && r.After != "" && rows < pageRows {
		rows++
	}
	query.Set("limit", strconv.Itoa(rows))
	switch {
	case cursor != "":
		query.Set("cursor", cursor)
		query.Set("prefix", shortened(r.Prefix, encodedRangeMax))
	case r.beginsAtPrefix(first):
		query.Set("prefix", r.Prefix)
	default:
		query.Set(firstName, first)
		query.Set("prefix", shortened(r.Prefix, encodedKeysMax-encodedLen(first)))
	}
}

// beginsAtPrefix reports whether the first bound excludes no key with the prefix.
func (r Range) beginsAtPrefix(first string) bool {
	return first == "" || !strings.HasPrefix(first, r.Prefix) && (first < r.Prefix) != r.Reverse
}

func (r Range) contains(key string) bool {
	return strings.HasPrefix(key, r.Prefix) && key >= r.Start && (r.End == "" || key <= r.End)
}

func encodedLen(text string) int {
	return len(url.QueryEscape(text))
}

// shortened returns as much of a prefix as fits into this room in a query.
func shortened(prefix string, room int) string {
	for index, character := range prefix {
		if room -= encodedLen(string(character)); room < 0 {
			return prefix[:index]
		}
	}
	return prefix
}
