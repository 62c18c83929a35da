// Package policycmd is permitd policy. policy.go lists the subcommands, and the larger ones have a file with their
// name. permitd policy test is in cases.go.
package policycmd
