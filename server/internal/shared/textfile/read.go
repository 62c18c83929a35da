package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"unicode/utf8"
)

// These limits, in bytes, are far above any real file of their kind. They keep a wrong path from filling the memory.
const (
	SmallMax    = 1 << 20  // SmallMax is for a token or a policy's configuration.
	PEMMax      = 16 << 20 // PEMMax is for certificates and keys.
	DocumentMax = 1 << 30  // DocumentMax is for definitions and test cases.
)

// ErrTooLarge matches the error for a file that is larger than its limit.
var ErrTooLarge = errors.New("too large")

// ErrNotText matches the error for a large document that does not begin with text.
var ErrNotText = errors.New("invalid text: check the path, or save the file as UTF-8")

// headSize is how many bytes of a document are checked before the rest is read.
const headSize = 1 << 20

// ReadFile is os.ReadFile with a limit in bytes, which should be whole MiB. Its error is an *fs.PathError.
func ReadFile(path string, limit int64) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // It was only read.
	return Read(file, path, limit)
}

// Read is ReadFile for an open file, and puts name into its errors. It refuses a regular file by its size, and a pipe
// once more than limit bytes have come. DocumentMax is more than many machines can spare, so with that limit Read also
// refuses a large file that does not begin with text.
func Read(r io.Reader, name string, limit int64) ([]byte, error) {
	tooLarge := &fs.PathError{
		Op:   "read",
		Path: name,
		Err:  fmt.Errorf("%w: it has more than %d MiB", ErrTooLarge, limit>>20),
	}
	var size int64
	if file, ok := r.(*os.File); ok {
		if info, err := file.Stat(); err == nil {
			size = info.Size()
		}
	}
	if size > limit {
		return nil, tooLarge
	}
	if limit >= DocumentMax {
		head, err := io.ReadAll(io.LimitReader(r, headSize))
		if err != nil || len(head) < headSize {
			return head, err
		}
		if !beginsText(head) {
			return nil, &fs.PathError{Op: "read", Path: name, Err: ErrNotText}
		}
		r = io.MultiReader(bytes.NewReader(head), r)
	}
	content, err := readAll(io.LimitReader(r, limit+1), size)
	if int64(len(content)) > limit {
		return nil, tooLarge
	}
	return content, err
}

// readAll is io.ReadAll, but needs half the memory if the size is known. A size of 0 means that it is unknown.
func readAll(r io.Reader, size int64) ([]byte, error) {
	if size == 0 {
		return io.ReadAll(r)
	}
	content := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
	_, err := content.ReadFrom(r)
	return content.Bytes(), err
}

// beginsText reports whether Decode accepts the head of a file, which may end within a character.
func beginsText(head []byte) bool {
	for cut := range utf8.UTFMax {
		if _, err := Decode(head[:len(head)-cut]); err == nil {
			return true
		}
	}
	return false
}
