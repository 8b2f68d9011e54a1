package kvstore

import (
	"cmp"
	"crypto/tls"
	"net"
	"net/url"
	"strconv"
	"strings"
)

// An endpoint is where a node listens.
type endpoint struct {
	// host is the name of the node in requests and messages. Unlike address, it may lack the port.
	host, address string
	// tls is nil for plain HTTP.
	tls *tls.Config
}

// parseEndpoint parses the address of a node. To ignore a part of it could send writes to another store.
func parseEndpoint(address string, config *tls.Config) (endpoint, error) {
	if strings.Contains(address, "@") {
		return endpoint{}, invalid("the URL of a node cannot have a user or a password; pass a token instead")
	}
	if !strings.Contains(address, "://") {
		address = "http://" + address
	}
	u, err := url.Parse(address)
	switch {
	case err != nil || !hasValidHost(u):
		return endpoint{}, invalid("%q has no valid host and port", address)
	case u.Scheme != "http" && u.Scheme != "https":
		return endpoint{}, invalid("the scheme of %s must be http or https", address)
	case u.Path != "" && u.Path != "/" || u.RawQuery != "" || u.Fragment != "":
		return endpoint{}, invalid("the URL of a node cannot have a path, a query or a fragment, but got %s", address)
	case u.Scheme == "http" && config != nil:
		return endpoint{}, invalid("TLS needs https:// URLs, but got %s", address)
	case u.Scheme == "http":
		return endpoint{u.Host, net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "80")), nil}, nil
	}
	config = cmp.Or(config, &tls.Config{}).Clone()
	config.ServerName = cmp.Or(config.ServerName, u.Hostname())
	if config.ClientSessionCache == nil {
		// A resumed session saves the node its signature. All connections of an endpoint have one server name.
		config.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	}
	// A configuration that an http.Transport has used may offer HTTP/2.
	config.NextProtos = nil
	return endpoint{u.Host, net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443")), config}, nil
}

func hasValidHost(u *url.URL) bool {
	port, err := strconv.ParseUint(cmp.Or(u.Port(), "80"), 10, 16)
	hasSecondPort := strings.Contains(u.Hostname(), ":") && !strings.HasPrefix(u.Host, "[")
	return err == nil && port != 0 && u.Hostname() != "" && !hasSecondPort
}

func (e endpoint) isSameAs(other endpoint) bool {
	return e.address == other.address && (e.tls == nil) == (other.tls == nil)
}
