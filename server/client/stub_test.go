package client

import (
	"context"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// A proxy or a stub may answer every request with an empty response. The client must not take that for a result.

// callEveryMethod calls the client's REST methods against a stub, and returns the names of those that work.
// Each argument is a sample of its type, or else the zero value.
func callEveryMethod(t *testing.T, stub handlerTransport) (worked []string) {
	samples := map[reflect.Type]any{
		reflect.TypeFor[context.Context](): t.Context(),
		reflect.TypeFor[string]():          "name",
		reflect.TypeFor[io.Reader]():       strings.NewReader("module"),
	}
	for method, function := range reflect.ValueOf(clientOfHandler(t, "http://a.test", stub)).Methods() {
		usesChannel := slices.Contains([]string{"Acquire", "Consume"}, method.Name)
		if usesChannel || function.Type().NumIn() == 0 {
			continue
		}
		var args []reflect.Value
		for parameter := range function.Type().Ins() {
			arg := reflect.Zero(parameter)
			if sample, ok := samples[parameter]; ok {
				arg = reflect.ValueOf(sample)
			}
			args = append(args, arg)
		}
		results := function.Call(args)
		// The last result is an error, or an iterator over items and errors.
		last := results[len(results)-1]
		ok := last.IsNil()
		if last.Kind() == reflect.Func {
			ok = true
			for _, err := range last.Seq2() {
				ok = err.IsNil()
			}
		}
		if ok {
			worked = append(worked, method.Name)
		}
	}
	return worked
}

func TestAStubMayAnswer204OnlyWherePermitdDoes(t *testing.T) {
	worked := callEveryMethod(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNoContent)
	})
	want := []string{"Delete", "DeletePolicy", "DeleteTemplate", "RefillNewNames", "RotateSecret"}
	if diff := cmp.Diff(want, worked); diff != "" {
		t.Errorf("methods that work (-want +got):\n%s", diff)
	}
}

func TestAStubMayNotAnswerAnEmpty200(t *testing.T) {
	if worked := callEveryMethod(t, func(http.ResponseWriter, *http.Request) {}); worked != nil {
		t.Errorf("got no error from %v, want one from every method", worked)
	}
}
