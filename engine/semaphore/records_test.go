package semaphore

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/permitd/permitd/engine/internal/codec"
	"github.com/permitd/permitd/engine/internal/slots"
)

// filled returns a T in which no exported field is zero. All numbers and texts differ, so that swapped fields show too.
func filled[T any](t *testing.T) *T {
	var n int64
	var fill func(reflect.Value) reflect.Value
	fill = func(v reflect.Value) reflect.Value {
		n++
		switch {
		case !v.CanSet():
		case v.Type() == reflect.TypeFor[Slots]():
			parsed, _ := slots.Parse(fmt.Sprint(n))
			v.Set(reflect.ValueOf(parsed))
		case v.CanInt(), v.CanUint(), v.CanFloat():
			v.Set(reflect.ValueOf(n).Convert(v.Type()))
		case v.Kind() == reflect.Bool:
			v.SetBool(true)
		case v.Kind() == reflect.String:
			v.SetString(fmt.Sprint("text", n))
		case v.Kind() == reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
			fill(v.Elem())
		case v.Kind() == reflect.Map:
			v.Set(reflect.MakeMap(v.Type()))
			v.SetMapIndex(fill(reflect.New(v.Type().Key()).Elem()), fill(reflect.New(v.Type().Elem()).Elem()))
		case v.Kind() == reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), 2, 2))
			fill(v.Index(0))
			fill(v.Index(1))
		case v.Kind() == reflect.Struct:
			for _, field := range v.Fields() {
				fill(field)
			}
		default:
			t.Fatalf("filled cannot make a %v; add a case for it", v.Type())
		}
		return v
	}
	value := new(T)
	fill(reflect.ValueOf(value).Elem())
	return value
}

// storedRecord returns the record of a request as the next leader reads it.
func storedRecord(t *testing.T, r *request) *leaseRecord {
	t.Helper()
	var written, read leaseRecord
	written.set(r)
	if err := codec.Decode([]byte(new(codec.Encoder).Encode(&written)), &read); err != nil {
		t.Fatal(err)
	}
	return &read
}

func TestEveryFieldOfALeaseSurvivesStoring(t *testing.T) {
	t.Parallel()
	want := filled[Lease](t)
	r := &request{sharedRequest: &sharedRequest{id: want.ID}, lease: want}
	got := storedRecord(t, r).decoded(want.ID).r.lease
	onlyInGrants := cmpopts.IgnoreFields(Lease{}, "Replayed", "Report")
	onlyInMemory := cmpopts.IgnoreFields(Lease{}, "FirstID")
	if diff := cmp.Diff(want, got, onlyInGrants, onlyInMemory); diff != "" {
		t.Errorf("records_lease.go drops a field of Lease (-want +got):\n%s", diff)
	}
}

// All flags of a filled value are true, so two that are swapped would not show.
func TestEveryFieldThatIsAFlagOfALeaseIsStoredByItself(t *testing.T) {
	t.Parallel()
	for field := range reflect.TypeFor[Lease]().Fields() {
		if field.Type.Kind() != reflect.Bool {
			continue
		}
		lease := filled[Lease](t)
		reflect.ValueOf(lease).Elem().FieldByIndex(field.Index).SetBool(false)
		r := &request{sharedRequest: &sharedRequest{id: lease.ID}, lease: lease}
		got := storedRecord(t, r).decoded(lease.ID).r.lease
		if reflect.ValueOf(got).Elem().FieldByIndex(field.Index).Bool() {
			t.Errorf("Lease.%s: got true after storing, want false", field.Name)
		}
	}
}

func TestEveryFieldThatALeaseSharesWithItsAcquireIsCopied(t *testing.T) {
	t.Parallel()
	a := filled[Acquire](t)
	a.Wants = a.Wants[:1]
	lease := reflect.ValueOf(newLease(a, []*semaphore{{}})).Elem()
	for field, want := range reflect.ValueOf(a).Elem().Fields() {
		got := lease.FieldByName(field.Name)
		if got.IsValid() && !cmp.Equal(got.Interface(), want.Interface()) {
			t.Errorf("Lease.%s: got %v, want %v; copy it in newLease", field.Name, got, want)
		}
	}
}

func TestEveryFieldOfALeaseRecordIsLoadedAndWrittenAgain(t *testing.T) {
	t.Parallel()
	loaded := filled[leaseRecord](t).decoded("id")
	loaded.r.group = &group{name: loaded.group}
	loaded.r.state = stateHeld // An ended lease would not store its group.
	want := filled[leaseRecord](t)
	want.Permits[0].Tenant = "" // It is stored in leaseRecord.Tenant.
	if diff := cmp.Diff(want, storedRecord(t, loaded.r)); diff != "" {
		t.Errorf("records_lease.go drops a field of leaseRecord (-want +got):\n%s", diff)
	}
}

func TestEveryFieldOfARequestIsLoadedOrKnownToBeTransient(t *testing.T) {
	t.Parallel()
	setByRestoreRequest := []string{"memory", "group", "sequence"}
	transient := []string{
		"isConsume", "usageReported", "releasedByConnection", "releasedUnfinished", "advancedTenantTag", "skipsMinHold",
		"grantUnused", "firstID", "waiter", "confirmedByHolder", "changed", "repeats", "usedFollows",
	}
	loaded := filled[leaseRecord](t).decoded("id").r
	for _, field := range reflect.VisibleFields(reflect.TypeFor[request]()) {
		value := reflect.ValueOf(loaded).Elem().FieldByIndex(field.Index)
		if value.IsZero() && !slices.Contains(slices.Concat(setByRestoreRequest, transient), field.Name) {
			t.Errorf("request.%s is lost in a restart; store it in leaseRecord, or list it here as transient",
				field.Name)
		}
	}
}
