package parse

import (
	"io"

	"go.yaml.in/yaml/v3"
)

// memoryCheck calls Options.CheckMemory until that fails.
type memoryCheck struct {
	check func(bytes int) error
	err   error
}

func (m *memoryCheck) fits(bytes int) bool {
	if m.check != nil && m.err == nil {
		m.err = m.check(bytes)
	}
	return m.err == nil
}

// checkedReader can stop the YAML parser, which builds its tree while it reads a few hundred bytes at a time.
type checkedReader struct {
	io.Reader
	memory *memoryCheck
}

func (r checkedReader) Read(b []byte) (int, error) {
	if !r.memory.fits(0) {
		return 0, r.memory.err
	}
	return r.Reader.Read(b)
}

// noteAnchored finds the nodes that have an anchor, or are inside one that has.
func (d *decoder) noteAnchored(n *yaml.Node, inside bool) {
	inside = inside || n.Anchor != ""
	if inside && len(n.Content) > 0 {
		d.anchored[n] = true
	}
	for _, child := range n.Content {
		d.noteAnchored(child, inside)
	}
}

// release frees what is below a node that has been decoded, so that a file is not in memory twice.
func (d *decoder) release(n *yaml.Node) {
	if !d.anchored[n] {
		n.Content = nil
	}
}
