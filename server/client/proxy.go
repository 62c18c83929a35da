package client

// This file takes the WebSocket of the lease channel through a forward proxy, such as the one in HTTPS_PROXY.

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"

	"github.com/gorilla/websocket"
)

// dialFunc is the type of a websocket.Dialer's NetDialContext.
type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// useProxy makes a dialer take the same proxy to a server as the client's HTTP requests. It wraps the dialer's
// NetDialContext.
//
// The proxy support of gorilla/websocket is used only for SOCKS. It lacks https proxies, and panics if an HTTP proxy
// refuses with a status line that has no text after the code.
func (c *Client) useProxy(dialer *websocket.Dialer, server string) error {
	proxy, err := c.proxyFor(server)
	if proxy == nil || err != nil {
		return err
	}
	address := func(defaultPort string) string {
		return net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), defaultPort))
	}
	switch proxy.Scheme {
	case "socks5", "socks5h": // With either scheme, as in net/http, the proxy resolves the server's name.
		dialer.Proxy = http.ProxyURL(&url.URL{Scheme: "socks5", Host: address("1080"), User: proxy.User})
	case "https":
		dialTLS := c.overTLS(dialer.NetDialContext, proxy.Hostname())
		dialer.NetDialContext = throughTunnel(dialTLS, address("443"), proxy.User)
	default:
		dialer.NetDialContext = throughTunnel(dialer.NetDialContext, address("80"), proxy.User)
	}
	return nil
}

// proxyFor returns the proxy of requests to a server, or nil. A transport of an unknown type is taken to follow the
// environment.
func (c *Client) proxyFor(server string) (*url.URL, error) {
	find := http.ProxyFromEnvironment
	if t, ok := c.http.Transport.(*http.Transport); ok {
		find = t.Proxy
	}
	request, err := http.NewRequest(http.MethodGet, server, nil)
	if find == nil || err != nil {
		return nil, err
	}
	return find(request)
}

// overTLS adds TLS to the connections that dial makes to a proxy.
func (c *Client) overTLS(dial dialFunc, host string) dialFunc {
	config := cmp.Or(c.currentTLS(), &tls.Config{}).Clone()
	config.ServerName = cmp.Or(config.ServerName, host)
	config.NextProtos = nil // openTunnel speaks only HTTP/1.1.
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return tls.Client(conn, config), nil
	}
}

// throughTunnel makes connections through an HTTP proxy. dial must close its connection if the context ends meanwhile.
func throughTunnel(dial dialFunc, proxy string, user *url.Userinfo) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, proxy)
		if err != nil {
			return nil, err
		}
		if err := openTunnel(conn, address, user); err != nil {
			_ = conn.Close() // The first error says more.
			return nil, err
		}
		return conn, nil
	}
}

// openTunnel sends CONNECT and reads the answer. Its buffered reader cannot swallow any bytes of the tunnel, because
// the server sends nothing until the client has written.
func openTunnel(conn net.Conn, address string, user *url.Userinfo) error {
	request := &http.Request{
		Method: http.MethodConnect,
		URL:    &url.URL{Opaque: address},
		Host:   address,
		Header: http.Header{},
	}
	if user != nil {
		password, _ := user.Password()
		credentials := base64.StdEncoding.EncodeToString([]byte(user.Username() + ":" + password))
		request.Header.Set("Proxy-Authorization", "Basic "+credentials)
	}
	if err := request.Write(conn); err != nil {
		return err
	}
	response, err := http.ReadResponse(bufio.NewReader(conn), request)
	if err != nil {
		return err
	}
	return checkTunnel(response)
}

// checkTunnel returns nil if a proxy has accepted a CONNECT. A refusal that no retry can cure is a *Problem. Any other
// counts as a failed dial, and so as an outage.
func checkTunnel(response *http.Response) error {
	if response.StatusCode == http.StatusOK {
		return nil
	}
	_, reason, _ := strings.Cut(response.Status, " ")
	reason = cmp.Or(reason, http.StatusText(response.StatusCode))
	err := fmt.Errorf("the proxy refused the connection with the status %d %s", response.StatusCode, reason)
	const advice = "; allow CONNECT to the server's port, or list the server in no_proxy"
	p := &Problem{Status: response.StatusCode, Kind: KindUnexpected, Detail: err.Error() + advice}
	if permanent(p) {
		return p
	}
	return err
}
