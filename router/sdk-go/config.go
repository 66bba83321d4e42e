package undb

import (
	"crypto/tls"
	"net"
	"os"
	"strconv"
	"strings"
	"time"
)

const defaultTimeout = 10 * time.Second

// Config says how to reach a cluster. Only Endpoints is required.
type Config struct {
	// Endpoints are the addresses of the access service, as HOST:PORT. One that answers is enough. The client must also be able
	// to reach the cluster's routers and stores.
	Endpoints []string
	// Token is a token of the cluster or of a user.
	Token string
	// TokenFile is a file with the token, such as the projected token of a ServiceAccount. It is read again for each login and
	// connection, so the token can rotate.
	TokenFile string
	// CAFile is a PEM file with the cluster's CA. It turns TLS on, and is read again for each connection.
	CAFile string
	// TLS turns TLS on with these settings, for example with a client certificate. CAFile replaces its RootCAs.
	TLS *tls.Config
	// Zone is where the client runs. Stale reads prefer a replica in this zone.
	Zone string
	// Timeout bounds a call, with all its retries, if its context has no deadline. The default is 10 seconds.
	Timeout time.Duration
	// Sites are the other sites of linked tables. The client then follows the primary, also through a switchover. At a
	// secondary site of an active-active table, its calls see its own earlier writes, whichever site served them.
	Sites []Config
}

func (c *Config) check() error {
	if len(c.Endpoints) == 0 {
		return invalid("Config.Endpoints is empty; give HOST:PORT of the access service")
	}
	for _, endpoint := range c.Endpoints {
		host, port, err := net.SplitHostPort(endpoint)
		if _, wrongPort := strconv.ParseUint(port, 10, 16); err != nil || wrongPort != nil || host == "" {
			return invalid("the endpoint %q is not HOST:PORT, as in 127.0.0.1:7380", endpoint)
		}
	}
	if c.Token != "" && c.TokenFile != "" {
		return invalid("give Config.Token or Config.TokenFile, not both")
	}
	if c.Timeout < 0 {
		return invalid("Config.Timeout is negative")
	}
	if _, err := c.token(); err != nil {
		return err
	}
	if _, err := c.tlsConfig(); err != nil {
		return err
	}
	for i := range c.Sites {
		if err := c.Sites[i].check(); err != nil {
			return err
		}
	}
	return nil
}

// token returns the token. A file can hold several during a rotation, and the first is sent.
func (c *Config) token() (string, error) {
	token := c.Token
	if c.TokenFile != "" {
		contents, err := os.ReadFile(c.TokenFile)
		if err != nil {
			return "", invalid("cannot read Config.TokenFile: %v", err)
		}
		token, _, _ = strings.Cut(strings.TrimSpace(strings.TrimPrefix(string(contents), "\ufeff")), "\n")
		if token == "" {
			return "", invalid("the token file %s is empty", c.TokenFile)
		}
	}
	token = strings.TrimSpace(token)
	if strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }) {
		return "", invalid("the token must be one line of printable ASCII characters")
	}
	return token, nil
}
