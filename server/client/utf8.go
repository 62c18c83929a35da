package client

import (
	"reflect"
	"unicode/utf8"
)

// validUTF8 reports whether all strings in a request's body are valid UTF-8, including the keys of maps. json.Marshal
// replaces invalid bytes in silence, which would turn different names into the same one. The body must have no cycle.
func validUTF8(body reflect.Value) bool {
	switch body.Kind() {
	case reflect.String:
		return utf8.ValidString(body.String())
	case reflect.Pointer, reflect.Interface:
		return validUTF8(body.Elem())
	case reflect.Slice, reflect.Array, reflect.Map:
		for key, element := range body.Seq2() {
			if !validUTF8(key) || !validUTF8(element) {
				return false
			}
		}
	case reflect.Struct:
		for field, value := range body.Fields() {
			isSent := (field.IsExported() || field.Anonymous) && field.Tag.Get("json") != "-"
			if isSent && !validUTF8(value) {
				return false
			}
		}
	}
	return true
}
