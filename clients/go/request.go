package kvstore

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"time"
)

// Room for an answer is allocated at once up to this length. A longer one gets it as its bytes arrive.
const trustedLengthMax = 16 << 20

// From this size on, a value is sent as it is, because base64 would cost more than the rest of the call.
const largeValueBytes = 4096

// A proxy may rewrite a path with other characters, empty segments, or segments of dots.
var safeInPath = regexp.MustCompile(`^\w[\w.:-]*(/\w[\w.:-]*)*$`)

// A request can be sent to any node.
type request struct {
	path string
	// pathKey follows the path, if that is /kv/.
	pathKey string
	query   url.Values
	header  http.Header
	// body is JSON, the value for /kv/, or nil.
	body    []byte
	isWrite bool
	// isWatch is true if a successful response is a stream, which the caller reads.
	isWatch bool
	// lockedKeys are those for which a node makes the request wait behind other transactions and conditional writes.
	lockedKeys []string
	// repeats is set for a write that may be sent again, even if an attempt may have been applied.
	repeats *repeats
}

var readyRequest = &request{path: "/ready"}

// toHTTP adds the request's own headers to those that it is given.
func (r *request) toHTTP(host string, header http.Header) *http.Request {
	out := &http.Request{Method: http.MethodGet, Header: header}
	out.URL = &url.URL{Host: host, Path: r.path + r.pathKey, RawQuery: r.query.Encode()}
	maps.Copy(out.Header, r.header)
	if r.isWrite || r.body != nil {
		out.Method = http.MethodPost
	}
	if r.body != nil {
		out.Body, out.ContentLength = io.NopCloser(bytes.NewReader(r.body)), int64(len(r.body))
	}
	return out
}

// toJSON encodes a value that has only strings, numbers and booleans, which cannot fail.
func toJSON(value any) []byte {
	text, _ := json.Marshal(value)
	return text
}

// setValue completes a request to /put, whose options have been applied.
func (r *request) setValue(key string, value []byte) {
	if len(value) < largeValueBytes || !safeInPath.MatchString(key) {
		r.body = putBody(key, value)
		return
	}
	r.path, r.pathKey, r.body = "/kv/", key, value
	if r.needsReceipt() {
		// A hedge that has lost may still read the body when the caller has its slice back.
		r.body = bytes.Clone(value)
	}
}

// putBody encodes the value in place. Package json would copy it several times, and search it for bytes to escape.
func putBody(key string, value []byte) []byte {
	head, tail := `{"key":`+string(toJSON(key))+`,"base64":"`, `"}`
	body := make([]byte, 0, len(head)+base64.StdEncoding.EncodedLen(len(value))+len(tail))
	return append(base64.StdEncoding.AppendEncode(append(body, head...), value), tail...)
}

// An answer is a response that has been read to its end, or the stream of a watch.
type answer struct {
	node   *node
	status int
	header http.Header
	body   []byte
	stream *stream
}

type stream struct {
	attempt *attempt
	conn    *conn
	body    io.Reader
}

func readAnswer(from *node, response *http.Response) (*answer, error) {
	a := &answer{node: from, status: response.StatusCode, header: response.Header}
	var err error
	if length := response.ContentLength; length >= 0 && length <= trustedLengthMax {
		a.body = make([]byte, length)
		_, err = io.ReadFull(response.Body, a.body)
	} else {
		a.body, err = io.ReadAll(response.Body)
	}
	return a, err
}

// seconds returns the duration in a header, or 0 if it has none.
func (a *answer) seconds(name string) time.Duration {
	seconds, err := strconv.ParseUint(a.header.Get(name), 10, 32)
	if err != nil {
		return 0
	}
	return time.Duration(seconds) * time.Second
}

func (a *answer) version(r *request) (string, error) {
	version := a.header.Get("X-KV-Version")
	if version == "" {
		return "", malformed(r, errors.New("it has no X-KV-Version"))
	}
	return version, nil
}
