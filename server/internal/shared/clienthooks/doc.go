// Package clienthooks has the Go client's private options. With them, the commands and the limiters change how the
// client behaves, without adding to its public API. It also has the parts of its errors that they cut off.
package clienthooks
