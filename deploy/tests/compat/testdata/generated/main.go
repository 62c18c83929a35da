// This program checks that the Go client which openapi-generator makes from openapi.json works against a real server,
// whose URL is its argument. It tries what a wrong schema would break: numbers above 32 bits, a PATCH that leaves other
// fields alone or resets one with null, errors, and fields of later releases. It panics on a failure.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"reflect"

	api "example.com/generated/api"
)

var strict = flag.Bool("strict", false, "fail if an answer has a field that the document lacks")

func main() {
	flag.Parse()
	config := api.NewConfiguration()
	config.Servers[0].URL = flag.Arg(0)
	ctx, c := context.Background(), api.NewAPIClient(config)
	patch := func(set func(*api.DefinitionRequest)) api.Definition {
		d := api.NewDefinitionRequest()
		set(d)
		return must(c.SemaphoresAPI.PatchSemaphore(ctx, "ci/db").DefinitionRequest(*d).Execute()).Definition
	}

	d := api.NewDefinitionRequest()
	d.SetLimit(3)
	d.SetTtl("45m")
	d.SetDescription("kept")
	d.SetBudgets(map[string]api.Budget{"bytes": {Rate: api.PtrString("9000000000/24h")}})
	must(c.SemaphoresAPI.PutSemaphore(ctx, "ci/db").DefinitionRequest(*d).Execute())

	request := api.NewAcquireRequest()
	request.SetCost(map[string]int64{"bytes": 1 << 32})
	one := must(c.LeasesAPI.SemaphoresAcquire(ctx, "ci/db").AcquireRequest(*request).Execute())
	several := must(c.LeasesAPI.Acquire(ctx).AcquireSeveralRequest(*api.NewAcquireSeveralRequest(map[string]int32{"ci/db": 1})).Execute())
	expect(one.Fence > 1<<32 && several.Fence > one.Fence, several)
	must(c.LeasesAPI.SemaphoresConsume(ctx, "ci/db").ConsumeRequest(*api.NewConsumeRequest()).Execute())

	want := patch(func(d *api.DefinitionRequest) { d.SetPaused(true) })
	want.Limit = 5
	got := patch(func(d *api.DefinitionRequest) { d.SetLimit(5) })
	expect(reflect.DeepEqual(got, want) && got.Paused && got.Ttl == "45m" && got.Description == "kept", got)
	got = patch((*api.DefinitionRequest).SetTtlNil)
	expect(got.Ttl == "30s", got)

	request.SetWait("0s")
	_, _, err := c.LeasesAPI.SemaphoresAcquire(ctx, "ci/db").AcquireRequest(*request).Execute()
	p := must(err.(*api.GenericOpenAPIError).Model().(api.Problem), nil, nil)
	expect(p.Kind == "no_permit" && p.GetCause() == "paused", p)

	must(c.LeasesAPI.Leases(ctx).Execute())
	must(c.SemaphoresAPI.ListSemaphores(ctx).Execute())
	for _, l := range []*api.Lease{one, several} {
		must(c.LeasesAPI.Renew(ctx).RenewRequest(*api.NewRenewRequest(l.Lease)).Execute())
		must(c.LeasesAPI.Release(ctx).ReleaseRequest(*api.NewReleaseRequest(l.Lease)).Execute())
	}
	status := must(c.SemaphoresAPI.GetSemaphore(ctx, "ci/db").Execute()).Status
	expect(status.InUse == 0, status)
	err = json.Unmarshal([]byte(`{"id":"a","state":"released","weight":0,"of_a_later_release":1}`), new(api.Released))
	expect(err == nil, err)
	uploadAndRollBack(ctx, c)
}

// uploadAndRollBack sends both kinds of body that PutPolicy takes. Each is a string.
func uploadAndRollBack(ctx context.Context, c *api.APIClient) {
	put := func(body string) string {
		policy, _, err := c.PoliciesAPI.PutPolicy(ctx, "trial").Body(body).Execute()
		expect(err == nil, err)
		allDeclared(reflect.ValueOf(policy))
		return policy.Versions[0].Sha256
	}
	upload := func(name string) string {
		module, err := os.ReadFile("../../../policies/guests/c/" + name)
		expect(err == nil, err)
		return put(string(module))
	}
	first, second := upload("starter.wasm"), upload("size.wasm")
	restored := put(`{"sha256":"` + first + `"}`)
	expect(second != first && restored == first, restored)
}

func must[T any](v T, _ *http.Response, err error) T {
	expect(err == nil, err)
	allDeclared(reflect.ValueOf(v))
	return v
}

// allDeclared checks under -strict that an answer has no field that the document lacks.
func allDeclared(v reflect.Value) {
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Struct:
		others := v.FieldByName("AdditionalProperties")
		expect(!*strict || !others.IsValid() || others.Len() == 0, others)
		for i := range v.NumField() {
			allDeclared(v.Field(i))
		}
	case reflect.Slice:
		for i := range v.Len() {
			allDeclared(v.Index(i))
		}
	}
}

func expect(ok bool, got any) {
	if !ok {
		panic(fmt.Sprintf("unexpected: %+v", got))
	}
}
