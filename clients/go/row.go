package kvstore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"
)

// A Row is a key with its value.
type Row struct {
	Key     string
	Value   []byte
	Version string
	// TTL is the time that was left when the row was read, rounded up to seconds, or 0 if it does not expire.
	TTL time.Duration
}

// A line is a row as a node sends it, or the line that ends the rows.
type line struct {
	Key, Version string
	Value        *string
	Base64       []byte
	Ends         int64
	End          bool
	// Bytes replaces a value that was too large to be included.
	Bytes *int64
}

func (l line) hasValue() bool {
	return l.Value != nil || l.Base64 != nil
}

func (l line) row(at time.Time) Row {
	row := Row{Key: l.Key, Value: l.Base64, Version: l.Version}
	if l.Value != nil {
		row.Value = []byte(*l.Value)
	}
	if l.Ends != 0 {
		left := time.UnixMilli(l.Ends).Sub(at)
		row.TTL = max(time.Second, (left + time.Second - 1).Truncate(time.Second))
	}
	return row
}

// nodeTime estimates the node's clock, by which values expire. The header Date gives it to the second.
func (a *answer) nodeTime() time.Time {
	local := time.Now()
	date, err := http.ParseTime(a.header.Get("Date"))
	if err != nil {
		return local
	}
	return date.Add(min(max(local.Sub(date), 0), time.Second))
}

// readRows sends a request whose answer is a list of rows. It also returns the cursor of the next page, if any.
func (c *Client) readRows(ctx context.Context, r *request) (rows []Row, cursor string, err error) {
	r.query.Set("format", "ndjson")
	answer, err := c.send(ctx, r)
	if err != nil {
		return nil, "", err
	}
	at := answer.nodeTime()
	for decoder := json.NewDecoder(bytes.NewReader(answer.body)); decoder.More(); {
		var l line
		if err := decoder.Decode(&l); err != nil {
			return nil, "", malformed(r, err)
		}
		if l.End {
			return rows, "", nil
		}
		if l.hasValue() {
			rows = append(rows, l.row(at))
		}
	}
	if cursor = answer.header.Get("X-KV-Cursor"); cursor == "" {
		return nil, "", malformed(r, errors.New("it has neither its last line nor X-KV-Cursor"))
	}
	return rows, cursor, nil
}
