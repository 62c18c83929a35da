// Package apitype has the JSON types that the server sends and the Go client reads, so that each field is written and
// explained once. Package client has an alias for each of them. The comments of the fields become the descriptions in
// the OpenAPI document, so they use the names of the JSON members.
//
// Requests and definitions are not here, because the server must tell a missing field from a zero. Nor are the types of
// package policies, which must not import the server.
package apitype
