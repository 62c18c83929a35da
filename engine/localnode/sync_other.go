//go:build !linux

package localnode

import "os"

func syncData(f *os.File) error { return f.Sync() }
