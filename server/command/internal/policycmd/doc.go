// Package policycmd is permitd policy, whose subcommands upload, test, bind and inspect policies. policy.go lists the
// subcommands, and the larger ones have a file with their name. permitd policy test is in cases.go.
package policycmd
