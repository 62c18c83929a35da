package conformance

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// The Go client also has the calls of operators, which are too many for the table of probes. So reflection finds each
// method, and each text and number in its arguments.
func TestNoCallOfTheGoClientTakesOddInputForAnOutage(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	s := start(t, "--data", ":memory:")
	c := must(client.New(client.Config{URL: s.url, Log: slog.New(slog.DiscardHandler)}))
	defer c.Close()
	holder := must(c.Acquire(t.Context(), "held", client.Request{Limit: 1, TTL: time.Hour}))

	probed := []string{"Acquire", "Consume", "Grant"}
	for method, call := range reflect.ValueOf(c).Methods() {
		if slices.Contains(probed, method.Name) {
			continue
		}
		must(s.Put(t.Context(), "db", client.Definition{Limit: 1}, 0))
		types := slices.Collect(call.Type().Ins())
		for i := range types {
			for _, odd := range oddValuesOf(types[i]) {
				args := plainArguments(t.Context(), types)
				args[i] = odd
				if err := errorOf(call.Call(args)); client.IsUnavailable(err) {
					t.Errorf("%s with the argument %.200q: got %.200q, want no outage",
						method.Name, fmt.Sprintf("%+v", odd), err)
				}
			}
		}
	}

	testenv.NoError(t, holder.Release())
}

func plainArguments(ctx context.Context, types []reflect.Type) (args []reflect.Value) {
	for _, t := range types {
		switch t {
		case reflect.TypeFor[context.Context]():
			args = append(args, reflect.ValueOf(ctx))
		case reflect.TypeFor[io.Reader]():
			args = append(args, reflect.ValueOf(strings.NewReader("module")))
		case reflect.TypeFor[string]():
			args = append(args, reflect.ValueOf("db"))
		default:
			args = append(args, reflect.Zero(t))
		}
	}
	return args
}

// oddValuesOf returns values of a type that each have one odd text or number somewhere in them.
func oddValuesOf(t reflect.Type) (values []reflect.Value) {
	add := func() reflect.Value {
		values = append(values, reflect.New(t).Elem())
		return values[len(values)-1]
	}
	switch t.Kind() {
	case reflect.String:
		for _, text := range slices.Concat(brokenTexts, unusualTexts, longTexts[:2]) {
			add().SetString(probe{Value: []byte(text)}.text())
		}
	case reflect.Int, reflect.Int64:
		for _, number := range oddNumbers {
			add().SetInt(probe{Number: number}.times(1))
		}
	case reflect.Pointer:
		for _, odd := range oddValuesOf(t.Elem()) {
			add().Set(odd.Addr())
		}
	case reflect.Slice:
		for _, odd := range oddValuesOf(t.Elem()) {
			add().Set(reflect.Append(reflect.Zero(t), odd))
		}
	case reflect.Map:
		addEntry := func(key, value reflect.Value) {
			entries := reflect.MakeMap(t)
			entries.SetMapIndex(key, value)
			add().Set(entries)
		}
		for _, odd := range oddValuesOf(t.Key()) {
			addEntry(odd, reflect.Zero(t.Elem()))
		}
		for _, odd := range oddValuesOf(t.Elem()) {
			addEntry(reflect.ValueOf("tokens"), odd)
		}
	case reflect.Struct:
		for field := range t.Fields() {
			if !field.IsExported() {
				continue
			}
			for _, odd := range oddValuesOf(field.Type) {
				add().FieldByIndex(field.Index).Set(odd)
			}
		}
	}
	return values
}

// errorOf returns the error among the results of a call, or the first one of the sequence that the call returns.
func errorOf(results []reflect.Value) error {
	last := results[len(results)-1]
	if last.Kind() == reflect.Func {
		for _, failure := range last.Seq2() {
			return errorOf([]reflect.Value{failure})
		}
	}
	err, _ := last.Interface().(error)
	return err
}
