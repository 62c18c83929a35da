//go:build unix

package servecmd

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
)

// A watchedFile is read again and again, and its apply gets the texts when they have changed. A pipe, as in --tokens
// <(command), has its text only at the first read.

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

func TestADrainedPipeOfAKeyIsNoChange(t *testing.T) {
	t.Parallel()
	reader, writer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = reader.Close() }()
	_, _ = writer.WriteString("key")
	_ = writer.Close()
	// doc.go stands in for a certificate in a regular file.
	f := &watchedFile{paths: []string{"doc.go", fmt.Sprint("/dev/fd/", reader.Fd())}, limit: 1 << 20}
	f.apply = func([][]byte) error { return nil }
	for _, want := range []bool{true, false} {
		if changed, err := f.read(); err != nil || changed != want {
			t.Fatalf("got changed=%v and the error %v, want changed=%v", changed, err, want)
		}
	}
}

// In this test, a file is valid if it has a number.
func TestAFileIsUnusableUntilItIsMended(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "file")
	f := &watchedFile{flag: "--tokens", paths: []string{path}, limit: 100}
	f.apply = func(texts [][]byte) error {
		_, err := strconv.Atoi(string(texts[0]))
		return err
	}
	unusable := new(serveOptions).unusableChecks(watchedFiles{f})["tokens"]
	const missing = ""
	for i, step := range []struct {
		content string
		want    bool
	}{
		{"1", false},
		{"typo", true},
		{"typo", true},
		{missing, true},
		{"typo", true},
		{"1", false},
		{missing, true},
		{"1", false},
		{"2", false},
	} {
		err := os.WriteFile(path, []byte(step.content), 0o600)
		if step.content == missing {
			err = os.Remove(path)
		}
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.read(); unusable() != step.want {
			t.Errorf("step %d, %q: got unusable=%v and the error %v, want %v",
				i, step.content, unusable(), err, step.want)
		}
	}
}
