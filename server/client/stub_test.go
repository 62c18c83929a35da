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

// Users test their programs against stubs of permitd. These tests fix which empty responses the client accepts.

// callEveryMethod calls the client's REST methods against a stub, and returns their names by outcome.
// Each argument is a sample of its type, or else the zero value.
func callEveryMethod(t *testing.T, stub handlerTransport) (worked, failed []string) {
	samples := map[reflect.Type]any{
		reflect.TypeFor[context.Context](): t.Context(),
		reflect.TypeFor[string]():          "name",
		reflect.TypeFor[io.Reader]():       strings.NewReader("module"),
	}
	for method, function := range reflect.ValueOf(clientOfHandler(t, "http://a.test", stub)).Methods() {
		usesChannel := slices.Contains([]string{"Acquire", "Consume", "Dial"}, method.Name)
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
		} else {
			failed = append(failed, method.Name)
		}
	}
	return worked, failed
}

func TestAStubMayAnswer204(t *testing.T) {
	_, failed := callEveryMethod(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNoContent)
	})
	// Except for Renew, these also fail in release 0.7.
	want := []string{"Grant", "Module", "ModuleVersion", "ReleaseWith", "Renew"}
	if diff := cmp.Diff(want, failed); diff != "" {
		t.Errorf("methods that fail (-want +got):\n%s", diff)
	}
}

func TestAStubBehindARedirectMayAnswer204OnlyWherePermitdDoes(t *testing.T) {
	worked, _ := callEveryMethod(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Host == "a.test" {
			http.Redirect(w, r, "http://b.test"+r.URL.RequestURI(), http.StatusTemporaryRedirect)
		} else {
			w.WriteHeader(http.StatusNoContent)
		}
	})
	want := []string{"Delete", "DeletePolicy", "DeleteTemplate", "RotateSecret"}
	if diff := cmp.Diff(want, worked); diff != "" {
		t.Errorf("methods that work (-want +got):\n%s", diff)
	}
}

func TestAStubMayNotAnswerAnEmpty200(t *testing.T) {
	if worked, _ := callEveryMethod(t, func(http.ResponseWriter, *http.Request) {}); worked != nil {
		t.Errorf("got no error from %v, want one from every method", worked)
	}
}
