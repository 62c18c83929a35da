package why

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/auth"
)

// These are property tests of `permitd why`. generate builds a random scene of semaphores, holders and waiters (see
// scene_test.go). A test asks why each request waits, and checks the explanation against the state, for example by
// running the advised commands. An explanation is a chain of steps: the request, whom it waits for, and so on.

var (
	seeds     = flag.Uint64("seeds", 150, "how many scenes each test generates")
	firstSeed = flag.Uint64("first-seed", 0, "the seed of the first scene with waiters")
)

// The semaphore s0 is shared by tenants, and s3 comes from a template.
var (
	sceneSemaphores = []string{"s0", "s1", "s2", "s3"}
	sceneTenants    = []string{"", "t1", "t2"}
)

// pick draws one of the choices. Repeat a choice to make it more likely.
func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// generate builds a scene in which all kinds of limits and of callers meet.
func (s *scene) generate(r *rand.Rand) {
	for _, name := range sceneSemaphores {
		s.define(r, name)
	}
	for range 6 + r.IntN(25) {
		name := pick(r, "s0", "s1", "s2", "s3", "s0")
		earlier := fmt.Sprint("id", 1+r.IntN(s.asked+1))
		switch n := r.IntN(100); {
		case n < 78:
			s.randomAcquire(r, name, earlier)
		case n < 91: // The earlier request may hold no lease, and then nothing happens.
			usage := semaphore.Usage{Backoff: pick(r, 0, 0, 0, time.Minute)}
			_, _ = s.state.ReleaseWith(s.now, semaphore.Ref{ID: earlier}, 0, usage)
		case n < 92:
			_, _ = s.state.Revoke(s.now, "", earlier, "")
		case n < 95:
			s.edit(name, func(d *engine.Definition) { d.Limit, d.TenantMax = max(2, d.Limit-2), min(d.TenantMax, 2) })
		case n < 97:
			s.setPaused(name, true)
		case n < 99:
			s.disable(name, "0")
		default:
			s.state.BeginRecoveryPause(s.now + time.Hour)
		}
		s.advanceWithPolls(time.Duration(1+r.IntN(20)) * time.Second)
	}
	if r.IntN(3) == 0 {
		s.advanceWithPolls(sceneMinHold - time.Minute)
	}
	s.asker = pick(r, auth.Everyone, auth.Everyone, operatorOf("s0", "s2", "s3"))
}

const sceneMinHold = 10 * time.Minute

// define declares a semaphore with random limits.
func (s *scene) define(r *rand.Rand, name string) {
	d := engine.Definition{Limit: 1 + r.IntN(5), TTL: 24 * time.Hour, Limits: &semaphore.Limits{}}
	if r.IntN(3) == 0 {
		d.Limits.Budgets = tokens()
	}
	if r.IntN(6) == 0 {
		d.MinHold = sceneMinHold
	}
	if r.IntN(8) == 0 {
		d.Limits.DisabledSlots = []string{"0"}
	}
	if name == "s0" {
		d.ShareBy = "tenant"
		d.TenantMax = r.IntN(d.Limit + 1)
	}
	if name == "s0" && r.IntN(3) > 0 {
		quota := semaphore.Budget{Amount: 60, Window: "day"}
		d.Limit += pick(r, 0, 20)
		d.Limits.Budgets = tokens()
		d.Limits.TenantBudgets = map[string]map[string]semaphore.Budget{"*": {"tokens": quota}}
	}
	if name != "s3" {
		s.put(name, d)
		return
	}
	_, _, err := s.state.PutTemplate(s.now, time.Now(), "s3*", d, engine.Condition{}, "ops")
	s.must(nil, err)
}

// randomAcquire makes a request as one of the kinds of programs do, and waits in one of the ways that the API has.
func (s *scene) randomAcquire(r *rand.Rand, name, earlier string) {
	permits := pick(r, 1, 1, 2) + pick(r, 0, 0, 0, 0, 2)
	wants := fmt.Sprint(name, "=", permits)
	if other := pick(r, "s1", "s2", "s3"); name != "s0" && other != name && r.IntN(3) == 0 {
		wants += " " + other
	}
	id := fmt.Sprint("id", s.asked+1)
	holder, program, nested := "host sleep", id, "none" // permitd run, with its default name
	outer, held := s.state.HeldLease(earlier)
	switch n := r.IntN(10); {
	case n < 3: // a program with a name of its own, which may hold one semaphore while it waits for another
		holder = fmt.Sprint("job", r.IntN(3))
		nested = ""
		program = holder
	case n < 4: // a job that is started again and again
		holder, nested, wants = "cron "+name, "", name
	case n < 5: // a program without a name
		holder, nested = "anonymous@127.0.0.1", ""
	case n < 7 && held && outer.Holder.Name == holder: // permitd run inside another run
		program, nested = s.programs[earlier], earlier
	}
	s.programs[id] = program
	way := pick(r, "supersede", "consume", "long poll", "short polls", "connected", "no TTL", "away",
		"plain", "plain", "plain", "plain", "plain")
	inThatWay := func(a *engine.Acquire) {
		a.Priority = r.IntN(3)
		a.Holder.Principal = "anonymous"
		a.Holder.Address = "127.0.0.1"
		switch way {
		case "supersede":
			superseding(a)
		case "consume":
			a.Consume = true
		case "long poll":
			a.Key = id
		case "short polls": // The caller is away between its calls.
			a.Key, a.Wait = id, 2*time.Second
		case "connected":
			a.Keep = true
		case "no TTL":
			a.TTL = engine.Never
		}
	}
	s.acquire(holder, wants, tenant(pick(r, sceneTenants...)), cost(r.Int64N(60)), nestedIn(nested), inThatWay)
	if way == "away" {
		s.state.Away(s.now, id)
	}
}

// advanceWithPolls lets time pass, in which those who poll ask again every 10 seconds, and at its end.
func (s *scene) advanceWithPolls(d time.Duration) {
	for ; d > 0; d -= 10 * time.Second {
		s.advance(min(d, 10*time.Second))
		for _, a := range s.pollers {
			if _, waits := s.state.Waiter(s.now, a.ID); waits {
				first := a.ID
				a.ID = fmt.Sprint(first, "-", int64(s.now))
				s.programs[a.ID] = s.programs[first]
				s.state.Acquire(s.now, a)
			}
		}
	}
}

func (s *scene) setPaused(name string, paused bool) {
	_, ofTemplate, err := s.state.SetPausedWith(s.now, time.Now(), name, paused, "", engine.Condition{}, "ops")
	s.must(nil, err)
	if !ofTemplate {
		s.edit(name, func(d *engine.Definition) { d.Paused = paused })
	}
}

func (s *scene) disable(name string, slots ...string) {
	s.edit(name, func(d *engine.Definition) {
		limits := *d.LimitsOrNone()
		limits.DisabledSlots, d.Limits = slots, &limits
	})
}

// run runs a printed command with the asker's token, and checks that token as the server does. The names of scenes need
// no quotes.
func (s *scene) run(line string) error {
	flags := pflag.NewFlagSet("permitd", pflag.ContinueOnError)
	tenant := flags.String("share", "", "")
	common := flags.Bool("common", false, "")
	slots := flags.String("disabled-slots", "", "")
	s.must(nil, flags.Parse(strings.Fields(line)[1:]))
	verb, name, last := flags.Arg(0), flags.Arg(1), flags.Arg(2)
	if verb == "nodes" && name == "resume" {
		s.state.EndRecoveryPause(s.now)
		return cmp.Or(s.asker.May(auth.ScopeOperate), s.asker.MayUseAll(nil))
	}
	err := cmp.Or(s.asker.May(auth.ScopeOperate), s.asker.MayUse(name))
	switch {
	case err != nil:
	case verb == "revoke":
		if l := s.state.Find(s.now, name, last); l != nil && (l.Fence == 0 || l.TTL == engine.Never) {
			err = s.asker.MayEnd(l)
		}
		if err == nil {
			_, err = s.state.Revoke(s.now, name, last, "")
		}
	case verb == "refill":
		_, err = s.state.Refill(s.now, name, semaphore.Refill{Budget: last, Tenant: *tenant, Common: *common})
	case verb == "resume":
		s.setPaused(name, false)
	case verb == "edit" && *slots == "''":
		s.disable(name)
	default:
		err = errors.New("unknown command")
	}
	return err
}

// facts measures the side effects that a command can have: a semaphore leaves its template, a tenant's balance rises,
// or a semaphore loses a holder. Each key is the words that an action must have if it raises that number.
func (s *scene) facts() map[string]int64 {
	facts := map[string]int64{}
	for _, name := range sceneSemaphores {
		sem, _ := s.state.Semaphore(s.now, name)
		if sem.Declared {
			facts["template"]++
		}
		for _, sh := range cmp.Or(sem.Status.Detail, &semaphore.Detail{}).Tenants {
			if sh.Budgets != nil {
				facts["--share "+sh.Name+" "] = sh.Budgets.Budgets[0].Balance - 60 // A full quota counts as 0.
			}
		}
	}
	for _, l := range s.state.Revoked() {
		for _, p := range l.Permits {
			if s.asker.Sees(p.Semaphore) {
				facts[p.Semaphore]++
			} else {
				facts["may not read"]++
			}
		}
	}
	return facts
}

// follow runs the commands of some actions, and fails on a side effect that an action does not mention. Then the
// holders that were told to stop release.
func (s *scene) follow(actions []Action) error {
	for _, a := range actions {
		before := s.facts()
		if err := s.run(a.Command); err != nil {
			return fmt.Errorf("%s: %w", a.Command, err)
		}
		after := s.facts()
		for words := range before {
			after[words] += 0 // a balance that is full again is not listed
		}
		for words, n := range after {
			if n > before[words] && !strings.Contains(a.Text+a.Command, words) {
				return fmt.Errorf("%s changes what it does not mention: %q", a.Command, words)
			}
		}
	}
	for _, l := range s.state.Revoked() {
		s.release(l.ID)
	}
	return nil
}

// obstacle says what keeps a request waiting; "" if it does not wait.
func (s *scene) obstacle(id string) string { return s.obstacleAt(id, "") }

// waiterAt describes a request at the named semaphore if that holds it back, and otherwise where it is blocked.
func (s *scene) waiterAt(id, name string) (w semaphore.WaiterDetail, waits bool) {
	w, waits = s.state.Waiter(s.now, id)
	for _, other := range w.Elsewhere {
		if other.BlockedAt == name {
			return other, waits
		}
	}
	return w, waits
}

// obstacleAt is obstacle for the result of waiterAt.
func (s *scene) obstacleAt(id, name string) string {
	w, waits := s.waiterAt(id, name)
	behind, _ := s.state.Waiter(s.now, w.Behind)
	claimant, _ := s.state.Waiter(s.now, w.ReservedFor)
	if !waits {
		return ""
	}
	return fmt.Sprint(w.BlockedAt, w.Obstacle.Cause, w.OwnBudget, ", behind ",
		behind.FirstID, ", reserved for ", claimant.FirstID)
}

func (s *scene) anyWaitsFor(cause string) bool {
	for i := range s.asked {
		if strings.Contains(s.obstacle(fmt.Sprint("id", i+1)), cause) {
			return true
		}
	}
	return false
}

func idsOf(e Explanation) (ids []string) {
	for _, step := range e.Steps {
		ids = append(ids, step.FirstID)
	}
	return ids
}

// eachWaiter calls test for waiters of many scenes, with the explanation of each. build makes that scene anew.
func eachWaiter(t *testing.T, test func(build func() *scene, id string, e Explanation) error) {
	failures := 0
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		build := func() *scene {
			s := newScene(t)
			s.generate(rand.New(rand.NewPCG(seed, 0)))
			return s
		}
		s := build()
		for i := range s.asked {
			id := fmt.Sprint("id", i+1)
			if s.obstacle(id) == "" {
				continue
			}
			for _, e := range s.why(id).Items {
				if err := test(build, id, e); err != nil {
					t.Errorf("seed %d, %s: %v\n%s", seed, id, err, textOf(Answer{Items: []Explanation{e}}))
					failures++
				}
			}
			if failures >= 5 {
				return
			}
		}
	}
}

// actionsOfFirstStep leaves out the actions of the further steps, which are alternatives. It keeps one that stops a
// holder who is in the way of both.
func (s *scene) actionsOfFirstStep(e Explanation) []Action {
	if len(e.Steps) == 1 || e.Cycle {
		return e.Actions
	}
	further := s.why(e.Steps[1].ID).Items[0].Actions
	return slices.DeleteFunc(slices.Clone(e.Actions), func(a Action) bool {
		blocksFirst := len(e.Steps[0].Holders) > 0 && strings.Contains(a.Text, e.Steps[0].Semaphore)
		return slices.Contains(further, a) && !blocksFirst
	})
}

func TestTheCommandsOfAStepRemoveItsObstacleAndChangeNothingElse(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	kinds := map[string]int{}
	eachWaiter(t, func(build func() *scene, id string, e Explanation) error {
		onlyFurtherSteps := !e.Cycle && strings.HasSuffix(e.Steps[0].Text, "is waiting itself.")
		if len(e.Actions) == 0 || onlyFurtherSteps {
			return nil
		}
		s := build()
		actions := s.actionsOfFirstStep(e)
		name := e.Steps[0].Semaphore
		before := s.obstacleAt(id, name)
		s.advanceWithPolls(3 * time.Second)
		if len(actions) == 0 || s.obstacleAt(id, name) != before {
			return nil // time alone has changed the scene
		}
		for _, a := range actions {
			kinds[a.Kind]++
		}
		superseded := strings.Contains(e.Steps[0].Text, "is revoked, and ends") &&
			s.anyWaitsFor(semaphore.CauseRevoking)

		if err := s.follow(actions); err != nil {
			return err
		}

		sameCycle := func(now Explanation) bool { return now.Cycle && slices.Equal(idsOf(now), idsOf(e)) }
		if e.Cycle && !slices.ContainsFunc(s.why(id).Items, sameCycle) {
			return nil // that deadlock has ended, and the request may have to queue as any other
		}
		if superseded {
			// A superseding request is passed over until the holder has stopped, and may then take the permits first.
			return nil
		}
		w, waits := s.waiterAt(id, name)
		stillFull := actions[0].Kind == "revoke_lease" && w.BlockedAt == name && w.Obstacle.Cause == e.Steps[0].Cause
		if waits && !w.Away && (stillFull || s.obstacleAt(id, name) == before) {
			return fmt.Errorf("in vain: afterwards, %safter the advice", textOf(s.why(id)))
		}
		return nil
	})
	if len(kinds) != 6 {
		t.Errorf("the scenes led to the actions %v, want all 6 kinds", kinds)
	}
}

// Two claims are checked. A budget that is said to be short has less than the request needs. And if a holder is said to
// be waiting itself, its program has really made the next request of the chain.
func TestTheSentencesAreTrue(t *testing.T) {
	t.Parallel()
	causes := map[string]int{}
	eachWaiter(t, func(build func() *scene, _ string, e Explanation) error {
		step := e.Steps[0]
		causes[step.Cause]++
		if _, rest, found := strings.Cut(step.Text, "It needs "); found && !strings.Contains(rest, "reserved") {
			var needs, left int
			_, balance, _ := strings.Cut(rest, "which has")
			if _, err := fmt.Sscan(strings.Fields(rest)[0]+balance, &needs, &left); err != nil || left >= needs {
				return errors.Join(err, errors.New("that budget is not short"))
			}
		}
		saysHolderWaits := strings.Contains(step.Text, "itself") || strings.Contains(step.Text, "each other")
		if step.Next == "" || !saysHolderWaits || len(step.Holders) == 0 {
			return nil
		}
		causes["nested"]++
		if e.Cycle {
			causes["cycle"]++
		}
		s := build()
		leases, _, _ := s.state.Leases(s.now, step.Semaphore, "", 0, 0, pageSize)
		madeNext := func(l engine.LeaseInfo) bool { return s.programs[l.ID] == s.programs[step.Next] }
		if !slices.ContainsFunc(leases, madeNext) {
			return errors.New("no holder has made the next request")
		}
		return nil
	})
	if len(causes) != 11 {
		t.Errorf("the scenes had %v, want all 9 causes, a nested request and a cycle", causes)
	}
}

// remedy does the first thing that an explanation offers. Without an action, it waits for what the last step names.
func (s *scene) remedy(e Explanation) error {
	last := e.Steps[len(e.Steps)-1]
	switch {
	case len(e.Actions) > 0, len(s.state.Revoked()) > 0:
		return s.follow(e.Actions[:min(1, len(e.Actions))])
	case last.ForMS > 0:
		s.advance(time.Duration(last.ForMS+1) * time.Millisecond)
	case strings.Contains(last.Text, "min_hold"), last.Away:
		s.advance(sceneMinHold)
	case strings.Contains(last.Text, "could go to another"):
		s.release(last.Holders[0].ID)
	default:
		return errors.New("the explanation names nothing to do or to wait for")
	}
	return nil
}

func TestFollowingTheExplanationsEndsTheWait(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	eachWaiter(t, func(build func() *scene, id string, _ Explanation) error {
		if !strings.HasSuffix(id, "7") { // some waiters are enough
			return nil
		}
		s := build()
		s.asker = auth.Everyone
		for round := 0; s.obstacle(id) != ""; round++ {
			answer := s.why(id)
			err := s.remedy(answer.Items[0])
			if round > 4*s.asked {
				err = errors.Join(err, errors.New("the advice does not end the wait"))
			}
			if strings.Contains(fmt.Sprint(answer.Items[0].Actions), "break") {
				err = errors.Join(err, errors.New("an action breaks a lease"))
			}
			if err != nil {
				return errors.Join(err, fmt.Errorf("in round %d:\n%safter the beginning", round, textOf(answer)))
			}
		}
		return nil
	})
}

// All waiters are removed. A request that does not wait must then be granted exactly if the note has promised that.
func TestWithoutWaitersWhySaysWhatATryWouldMeet(t *testing.T) {
	t.Parallel()
	outcomes := map[bool]int{}
	blocked := regexp.MustCompile(`The tenant t1 (is at its cap|has its own budget tokens, which has 0 left)`)
	for seed := range *seeds {
		s := newScene(t)
		s.generate(rand.New(rand.NewPCG(seed, 0)))
		s.asker = auth.Everyone
		for i := range s.asked {
			if id := fmt.Sprint("id", i+1); s.obstacle(id) != "" {
				s.must(s.state.Revoke(s.now, "", id, ""))
			}
		}
		for _, name := range sceneSemaphores {
			note := s.why(name).Note
			promised := strings.Contains(note, "would be granted") && !blocked.MatchString(note)
			id := s.acquire("try", name, tenant("t1"), noWait)
			_, granted := s.state.HeldLease(id)
			outcomes[granted]++
			if granted != promised || !granted && strings.Count(note, ".") < 3 {
				t.Fatalf("seed %d: granted is %v after %q, want %v, and at least 3 sentences for a refusal",
					seed, granted, note, promised)
			}
		}
	}
	if len(outcomes) != 2 {
		t.Errorf("got the outcomes %v, want both grants (true) and refusals (false)", outcomes)
	}
}

func TestANarrowTokenLearnsNothingOfOtherSemaphores(t *testing.T) {
	t.Parallel()
	for seed := range *seeds / 4 {
		s := newScene(t)
		s.generate(rand.New(rand.NewPCG(seed, 0)))
		s.asker = operatorOf("s0", "s2", "s3")
		for _, text := range []string{"", "id7", "job", "job1", "s2"} {
			if answer := fmt.Sprintf("%+v", s.why(text)); strings.Contains(answer, "s1") {
				t.Fatalf("seed %d: why %q tells of s1: %s", seed, text, answer)
			}
		}
		hidden, unknown := fmt.Sprintf("%+v", s.why("s1")), fmt.Sprintf("%+v", s.why("s9"))
		if strings.ReplaceAll(hidden, "s1", "s9") != unknown {
			t.Fatalf("seed %d: a hidden semaphore is answered otherwise than an unknown one: %s", seed, hidden)
		}
	}
}
