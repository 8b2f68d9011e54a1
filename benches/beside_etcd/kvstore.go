package main

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"net/http"
	"strings"
)

// A kvstoreConn is one HTTP connection. An http.Client would take more CPU time for a GET than the cluster does.
type kvstoreConn struct {
	conn   net.Conn
	reader *bufio.Reader
	// The body of the last response.
	body bytes.Buffer
}

func dialKvstore(address string) (store, error) {
	conn, err := net.DialTimeout("tcp", address, timeout)
	if err != nil {
		return nil, err
	}
	return &kvstoreConn{conn: conn, reader: bufio.NewReaderSize(conn, 64<<10)}, nil
}

// send fails unless the status is 200. If there is a response, it returns that too.
func (c *kvstoreConn) send(method, target, body string) (*http.Response, error) {
	const format = "%s %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s"
	if _, err := fmt.Fprintf(c.conn, format, method, target, len(body), body); err != nil {
		return nil, err
	}
	response, err := http.ReadResponse(c.reader, nil)
	if err != nil {
		return nil, err
	}
	c.body.Reset()
	if _, err := c.body.ReadFrom(response.Body); err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		return response, fmt.Errorf("%s %s: %s: %s", method, target, response.Status, strings.TrimSpace(c.body.String()))
	}
	return response, nil
}

func (c *kvstoreConn) get(key string) error {
	_, err := c.send("GET", "/kv/"+key+"?consistency="+*consistency, "")
	return err
}

func (c *kvstoreConn) put(key, value string) error {
	_, err := c.send("PUT", "/kv/"+key+"?consistency="+*consistency, value)
	return err
}

func (c *kvstoreConn) scan(first, last string) error {
	if _, err := c.send("GET", "/scan?start="+first+"&end="+last+"&consistency="+*consistency, ""); err != nil {
		return err
	}
	// Neither keys nor values have quotation marks in them.
	if rows := bytes.Count(c.body.Bytes(), []byte(`"`)) / 4; rows != scanRows {
		return fmt.Errorf("%s: found %d rows instead of %d", first, rows, scanRows)
	}
	return nil
}

func (c *kvstoreConn) putBoth(first, second, value string) error {
	const format = `{"items":[{"key":"%s","value":"%s"},{"key":"%s","value":"%s"}]}`
	_, err := c.send("POST", "/txn", fmt.Sprintf(format, first, value, second, value))
	return err
}

func (c *kvstoreConn) compareAndSet(key, value string) (bool, error) {
	found, err := c.send("GET", "/kv/"+key+"?consistency=quorum", "")
	if err != nil {
		return false, err
	}
	response, err := c.send("PUT", "/kv/"+key+"?if="+found.Header.Get("X-Kv-Version"), value)
	if response != nil && c.hasLostRace(response) {
		return false, nil
	}
	return err == nil, err
}

// hasLostRace reports whether a conditional write has failed because of other writers.
func (c *kvstoreConn) hasLostRace(response *http.Response) bool {
	isContended := response.StatusCode == http.StatusServiceUnavailable && bytes.Contains(c.body.Bytes(), []byte("contended"))
	return response.StatusCode == http.StatusPreconditionFailed || isContended
}
