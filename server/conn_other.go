//go:build !linux

package server

import "net"

// On systems other than Linux, a client that closes its sending half is taken to have left.

func limitSilence(net.Conn) {}

func (c *conn) state(cancelled bool) tcpState {
	if cancelled {
		return tcpClosed
	}
	return tcpOpen
}

func fileLimit() int { return 1 << 30 }
