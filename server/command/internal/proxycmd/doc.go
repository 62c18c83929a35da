// Package proxycmd is permitd proxy: its flags, its start and its shutdown. Package proxy in server/internal passes the
// requests on.
package proxycmd
