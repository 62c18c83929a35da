package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// restPool is an HTTP client that dials whenever it has no idle connection. In a flood, an http.Client would take so
// much CPU that it slows the server on the same machine.
type restPool struct {
	url string
	// idle is nil if each connection is closed after one call.
	idle chan net.Conn
}

func newRESTPool(url string) restPool {
	const idleMax = 10_000
	return restPool{url, make(chan net.Conn, idleMax)}
}

// post returns an error unless it gets the status 200 in time.
func (p restPool) post(path, form string, timeout time.Duration) (err error) {
	addr, deadline := strings.TrimPrefix(p.url, "http://"), time.Now().Add(timeout)
	var conn net.Conn
	select {
	case conn = <-p.idle:
	default:
		if conn, err = net.DialTimeout("tcp", addr, timeout); err != nil {
			return err
		}
	}
	// If one of these two calls fails, the read fails too.
	_ = conn.SetDeadline(deadline)
	_, _ = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s", path, addr, len(form), form)
	response, err := http.ReadResponse(bufio.NewReaderSize(conn, 512), nil)
	if err == nil {
		_, err = io.Copy(io.Discard, response.Body)
	}
	if err != nil {
		_ = conn.Close()
		return err
	}
	select {
	case p.idle <- conn:
	default:
		_ = conn.Close()
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", path, response.Status)
	}
	return nil
}
