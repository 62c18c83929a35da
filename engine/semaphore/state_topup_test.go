package semaphore

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// A top-up adds tokens to a balance. One with a key is applied only once within a week, so that an invoice is not
// credited twice. w.do runs calls on a State, in the script language of script_test.go, and returns what they print.

func (w *scriptRunner) mustTopUp(t *testing.T, name string, topUp TopUp) ToppedUp {
	t.Helper()
	result, err := w.TopUp(w.now, name, topUp)
	if err != nil {
		t.Fatalf("top-up %+v of %s: %v", topUp, name, err)
	}
	return result
}

func isKeyRecord(key, _ string) bool { return strings.HasPrefix(key, topUpKeyPrefix) }

func (w *scriptRunner) keyRecords() map[string]string {
	records := maps.Clone(w.records)
	maps.DeleteFunc(records, func(key, value string) bool { return !isKeyRecord(key, value) })
	return records
}

// Random top-ups are repeated across failovers, deletions and losses of data. The map applied says which of them must
// count as repetitions. A loss of data loses the amounts, so the keys must be forgotten too.
func TestSimulationOfTopUpKeys(t *testing.T) {
	type invoice struct {
		semaphore string
		TopUp
	}
	const week = 7 * 24 * time.Hour
	const budgets = " quota=100/day monthly=1000 share_by=tenant share_quota=10/day"
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		w := newScriptRunner()
		w.do(t, "put db"+budgets, "template api/*"+budgets)
		applied := map[invoice]time.Duration{}
		dbExists := true
		for step := range 300 {
			switch pick(random, "pass", "fail over", "delete or declare", "lose data", "lose data, keep keys") {
			case "pass":
				w.do(t, "after "+pick(random, "1s", "1h", "24h", "72h"))
				maps.DeleteFunc(applied, func(_ invoice, at time.Duration) bool { return w.now >= at+week })
			case "fail over":
				w.do(t, "new leader")
			case "delete or declare":
				w.do(t, map[bool]string{true: "delete db", false: "put db" + budgets}[dbExists])
				dbExists = !dbExists
			case "lose data":
				if random.oneIn(10) {
					w.do(t, "data lost")
					clear(applied)
				}
			case "lose data, keep keys": // Stored data may have keys from before the loss (topup_keys.go).
				if random.oneIn(10) {
					kept := w.keyRecords()
					w.do(t, "after 1ns", "data lost")
					maps.Copy(w.records, kept)
					w.do(t, "new leader")
					clear(applied)
				}
			}
			sent := invoice{
				semaphore: pick(random, "db", "api/1"),
				Budget:    pick(random, "quota", "monthly"),
				Tenant:    pick(random, "", "acme"),
				Amount:    pick[int64](random, 5, 7, -5),
				Key:       pick(random, "", "a", "b"),
			}
			_, wantRepeated := applied[sent]
			hasBudget := (sent.semaphore != "db" || dbExists) && (sent.Tenant == "" || sent.Budget == "quota")
			before := w.balanceOf(sent.semaphore, sent.TopUp)

			got, err := w.TopUp(w.now, sent.semaphore, sent.TopUp)
			w.flush(t)

			if wantRefused := !hasBudget && !wantRepeated; (err != nil) != wantRefused {
				t.Fatalf("step %d, %+v: got the error %v, want an error: %t", step, sent, err, wantRefused)
			}
			if got.Repeated != wantRepeated {
				t.Fatalf("step %d, %+v: repeated is %t, want %t", step, sent, got.Repeated, wantRepeated)
			}
			wantAdded := max(sent.Amount, -before.TopUp) // A negative amount takes back only earlier top-ups.
			if wantRepeated || err != nil {
				wantAdded = 0
			} else if sent.Key != "" {
				applied[sent] = w.now
			}
			want := [2]int64{wantAdded, before.Balance + wantAdded}
			if got := [2]int64{got.Added, w.balanceOf(sent.semaphore, sent.TopUp).Balance}; got != want {
				t.Fatalf("step %d, %+v: added and balance are %v, want %v", step, sent, got, want)
			}
			if got := len(w.keyRecords()); got != len(applied) {
				t.Fatalf("step %d: %d keys are stored, want %d", step, got, len(applied))
			}
		}
	})
}

// balanceOf returns the budget that a top-up names, or zero if there is none.
func (w *scriptRunner) balanceOf(name string, t TopUp) BudgetStatus {
	var budgets []BudgetStatus
	if t.Tenant != "" {
		tenants, _ := w.TenantBalances(w.now, name, BalanceFilter{Tenant: t.Tenant}, 1)
		for _, tenant := range tenants {
			budgets = tenant.Budgets
		}
	} else if sem, err := w.Semaphore(w.now, name); err == nil {
		budgets = sem.Status.Detail.Budgets
	}
	for _, b := range budgets {
		if b.Name == t.Budget {
			return b
		}
	}
	return BudgetStatus{}
}

func TestAKeyIsStoredInTheBatchOfItsAmountUnderAHashThatNeverChanges(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put api quota=10/day")

	w.mustTopUp(t, "api", TopUp{Budget: "quota", Amount: 5, Key: "invoice"})
	changes, _ := w.Take()

	var got []string
	for _, c := range changes {
		got = append(got, c.Key)
	}
	// The hashed text has the balance "api\t", the budget, the amount and the key. Strings are in hexadecimal.
	sum := sha256.Sum256([]byte("61706909 71756f7461 5 696e766f696365"))
	if diff := cmp.Diff([]string{fmt.Sprintf("k/%x", sum[:16]), "u/api"}, got); diff != "" {
		t.Errorf("the records of the batch (-want +got):\n%s", diff)
	}
}

func TestBeyondTheLimitTheOldestKeyIsForgottenAndKeysCountAsMemory(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put api quota=10/day")
	without, _ := w.Allowances()
	invoice := func(i int) TopUp { return TopUp{Budget: "quota", Amount: 1, Key: fmt.Sprint(i)} }
	expectKeys := func(when string, want int) {
		t.Helper()
		memory, _ := w.Allowances()
		if got := memory.Used - without.Used; got != want*topUpKeyBytes {
			t.Errorf("%s: the keys take %d bytes, want %d", when, got, want*topUpKeyBytes)
		}
		if got := len(w.keyRecords()); got != want {
			t.Errorf("%s: %d keys are stored, want %d", when, got, want)
		}
	}

	for i := range 20_000 {
		w.now++
		w.mustTopUp(t, "api", invoice(i))
	}
	w.do(t, "new leader")
	expectKeys("at the next leader", 20_000)

	w.mustTopUp(t, "api", invoice(20_000))
	if !w.mustTopUp(t, "api", invoice(1)).Repeated {
		t.Error("the second oldest key was forgotten, want it kept")
	}
	if w.mustTopUp(t, "api", invoice(0)).Repeated {
		t.Error("the oldest key was kept, want it forgotten")
	}
	w.flush(t)
	expectKeys("beyond the limit", 20_000)

	w.do(t, "data lost")
	expectKeys("after a loss of data", 0)
}

func TestTheDamagedRecordOfAKeyIsReported(t *testing.T) {
	t.Parallel()
	const key, value = topUpKeyPrefix + "00", "\xff"
	for name, err := range map[string]error{
		"CheckRecord": CheckRecord(key, value),
		"Load":        New(1).Load(0, 0, map[string]string{key: value}),
	} {
		if !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: got %v, want ErrDamaged", name, err)
		}
	}
}

// Lists show a hash for a tenant whose name has over 200 bytes or control characters. In each case the spender has 4 of
// 10 tokens left before the call.
func TestATenantCanBeNamedByTheHashThatAListShows(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 201)
	hash := fmt.Sprintf("%x", sha256.Sum256([]byte(long)))
	listed := "sha256:" + hash
	for name, c := range map[string]struct {
		spender, call string
		want          map[string]int64
	}{
		"a top-up": {
			long, "topup api/1 budget=quota amount=5 tenant=" + listed, map[string]int64{hash: 9},
		},
		"a top-up, as JSON has":  {long, "topup api/1 budget=quota amount=5 tenant=" + hash, map[string]int64{hash: 9}},
		"a refill":               {long, "refill api/1 tenant=" + listed, map[string]int64{hash: 10}},
		"a refill of a template": {long, "refill api/* tenant=" + listed, map[string]int64{hash: 10}},
		"a real name like a hash": {
			listed, "topup api/1 budget=quota amount=5 tenant=" + listed, map[string]int64{listed: 9},
		},
		"a hash that is not listed": {
			"acme", "topup api/1 budget=quota amount=5 tenant=" + listed, map[string]int64{"acme": 4, listed: 15},
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newScriptRunner()
			w.do(t, "template api/* share_by=tenant share_quota=10/day", "a: consume api/1 cost=6 tenant="+c.spender)

			w.do(t, c.call)

			got := map[string]int64{}
			tenants, _ := w.TenantBalances(w.now, "api/1", BalanceFilter{}, 10)
			for _, tenant := range tenants {
				got[tenant.Tenant] = tenant.Budgets[0].Balance
			}
			if diff := cmp.Diff(c.want, got); diff != "" {
				t.Errorf("balances (-want +got):\n%s", diff)
			}
		})
	}
}

func TestAKeyBelongsToATenantUnderItsNameAndItsHash(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put api share_by=tenant share_quota=10/day")
	w.mustTopUp(t, "api", TopUp{Budget: "quota", Tenant: "acme\r", Amount: 5, Key: "k"})
	listed := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte("acme\r")))

	got := w.mustTopUp(t, "api", TopUp{Budget: "quota", Tenant: listed, Amount: 5, Key: "k"})

	if !got.Repeated {
		t.Errorf("got %+v, want a repetition", got)
	}
}

// A hash names a tenant only while that tenant's balance is listed, here from its first request until the day ends. At
// other times the hash is taken as the real name of another tenant.
func TestAKeyBelongsToTheTenantThatItsTopUpHasReached(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 201)
	listed := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(long)))
	spend := "a: consume api cost=6 tenant=" + long
	const topUp = "topup api budget=quota amount=5 key=k tenant="
	for name, c := range map[string]struct {
		before       []string
		tenant       string
		wantRepeated bool
	}{
		"the name, after the hash has missed the tenant": {
			before: []string{topUp + listed}, tenant: long, wantRepeated: false,
		},
		"the name, after the hash has reached the tenant": {
			before: []string{spend, topUp + listed}, tenant: long, wantRepeated: true,
		},
		"the hash again, when the tenant is no longer listed": {
			before: []string{spend, topUp + listed, "after 48h"}, tenant: listed, wantRepeated: true,
		},
		"the hash again, when the tenant has become listed": {
			before: []string{topUp + listed, spend}, tenant: listed, wantRepeated: true,
		},
		"two real names that differ in the prefix": {
			before: []string{topUp + listed}, tenant: strings.TrimPrefix(listed, "sha256:"), wantRepeated: false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newScriptRunner()
			w.do(t, "put api share_by=tenant share_quota=10/day")
			w.do(t, c.before...)

			got := w.mustTopUp(t, "api", TopUp{Budget: "quota", Tenant: c.tenant, Amount: 5, Key: "k"})

			if got.Repeated != c.wantRepeated {
				t.Errorf("got %+v, want a repetition: %t", got, c.wantRepeated)
			}
		})
	}
}

func TestOnlyATenantThatARequestCouldNameIsToppedUpOrRefilled(t *testing.T) {
	t.Parallel()
	for _, call := range []string{"topup api/1 budget=quota amount=5", "refill api/1", "refill api/*"} {
		for length, wantRefused := range map[int]bool{1024: false, 1025: true} {
			w := newScriptRunner()
			w.do(t, "template api/* share_by=tenant share_quota=10/day")

			got := w.do(t, call+" tenant="+strings.Repeat("x", length))

			if strings.Contains(got, "no request can name a tenant of over 1024") != wantRefused {
				t.Errorf("%s for %d bytes: got %q, want a refusal: %t", call, length, got, wantRefused)
			}
		}
	}
}

func TestATopUpOrRefillWakesTheWaiterOfAHashedTenant(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 201)
	listed := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(long)))
	for name, call := range map[string]string{
		"a top-up by name":             "topup api/1 budget=quota amount=5 tenant=" + long,
		"a top-up by hash":             "topup api/1 budget=quota amount=5 tenant=" + listed,
		"a refill by hash":             "refill api/1 tenant=" + listed,
		"a template's refill, by hash": "refill api/* tenant=" + listed,
	} {
		t.Run(name, func(t *testing.T) {
			w := newScriptRunner()
			w.do(t, "template api/* share_by=tenant share_quota=10/day", "a: consume api/1 cost=10 tenant="+long)
			w.do(t, "b: acquire api/1 cost=5 wait=24h tenant="+long)

			got := w.do(t, call)

			if !strings.Contains(got, "b < granted") {
				t.Errorf("got %q, want a grant for b", got)
			}
		})
	}
}
