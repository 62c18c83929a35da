//go:build unix

package servecmd

import (
	"fmt"
	"os"
	"testing"
)

func TestADrainedPipeDoesNotReplaceWhatItHad(t *testing.T) {
	t.Parallel()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = reader.Close() }()
	_, _ = writer.WriteString("text")
	_ = writer.Close()
	var taken string
	f := &watchedFile{paths: []string{fmt.Sprint("/dev/fd/", reader.Fd())}, limit: 100}
	f.apply = func(texts [][]byte) error {
		taken = string(texts[0])
		return nil
	}
	for range 2 {
		if _, err := f.read(); err != nil || taken != "text" {
			t.Fatalf("took %q with the error %v, want the pipe's text", taken, err)
		}
	}
}
