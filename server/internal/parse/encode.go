package parse

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
)

// WriteYAML writes a struct with yaml tags so that [YAML] reads the same value back. yaml.Marshal does not ensure that:
// it leaves the key << without quotes, and mangles multi-line text that begins with white space.
func WriteYAML(w io.Writer, value any) error {
	var text bytes.Buffer
	e := yaml.NewEncoder(&text)
	e.SetIndent(2)
	if err := errors.Join(e.Encode(encode(reflect.ValueOf(value))), e.Close()); err != nil {
		return err
	}
	// Control characters occur only within double quotes (see encodeText), where JSON's escapes are valid YAML.
	_, err := w.Write(PrintableJSON(text.Bytes()))
	return err
}

func encode(v reflect.Value) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Struct:
		if m, ok := v.Interface().(yaml.Marshaler); ok {
			value, _ := m.MarshalYAML() // A binding, which is the only such struct, cannot fail.
			return encode(reflect.ValueOf(value))
		}
		for _, index := range slices.SortedFunc(maps.Values(fieldIndexes(v.Type())), slices.Compare) {
			name, options, _ := strings.Cut(v.Type().FieldByIndex(index).Tag.Get("yaml"), ",")
			// This fails inside an inline struct that is nil.
			field, err := v.FieldByIndexErr(index)
			if err == nil && (!strings.Contains(options, "omitempty") || !isEmpty(field)) {
				n.Content = append(n.Content, encodeText(name), encode(field))
			}
		}
	case reflect.Map:
		byName := func(a, b reflect.Value) int { return strings.Compare(a.String(), b.String()) }
		for _, key := range slices.SortedFunc(v.Seq(), byName) {
			n.Content = append(n.Content, encodeText(key.String()), encode(v.MapIndex(key)))
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() == reflect.Uint8 {
			// The bytes are written as base64, unless they are UTF-8.
			n.SetString(string(v.Bytes()))
			return n
		}
		n.Kind = yaml.SequenceNode
		for _, item := range v.Seq2() {
			n.Content = append(n.Content, encode(item))
		}
	case reflect.String:
		return encodeText(v.String())
	default:
		n.Kind = yaml.ScalarNode
		n.Value = fmt.Sprint(v)
	}
	return n
}

func isEmpty(v reflect.Value) bool {
	return v.IsZero() || ((v.Kind() == reflect.Map || v.Kind() == reflect.Slice) && v.Len() == 0)
}

// special matches strings that a YAML 1.1 parser would read as another type, such as no (a boolean) or 1:30 (a number).
// The library's encoder quotes the other such strings itself.
var special = regexp.MustCompile(`(?i)^(<<|=|y|n|yes|no|on|off|[-+]?[\d_]+(:[\d._]+)+)$`)

func encodeText(text string) *yaml.Node {
	n := &yaml.Node{}
	n.SetString(text)
	line := strings.ReplaceAll(text, "\n", "")
	unprintable := Printable(line) != line
	beginsWithSpace := strings.IndexFunc(text, unicode.IsSpace) == 0
	if unprintable || beginsWithSpace || special.MatchString(text) {
		n.Style = yaml.DoubleQuotedStyle
	}
	return n
}
