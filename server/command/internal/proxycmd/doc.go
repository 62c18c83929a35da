// Package proxycmd is permitd proxy, which holds a permit for each HTTP request that it passes on to a service. It has
// the flags, the start and the shutdown. Package proxy in server/internal passes the requests on.
package proxycmd
