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

var (
	seeds     = flag.Uint64("seeds", 150, "how many scenes each test generates")
	firstSeed = flag.Uint64("first-seed", 0, "the seed of the first scene with waiters")
)

// The first has shares, and the last comes from a template.
var (
	sceneSemaphores = []string{"s0", "s1", "s2", "s3"}
	sceneTenants    = []string{"", "t1", "t2"}
)

// generate builds a scene in which all kinds of limits and of callers meet.
func (s *scene) generate(r *rand.Rand) {
	for _, name := range sceneSemaphores {
		s.define(r, name)
	}
	for range 6 + r.IntN(25) {
		name, earlier := sceneSemaphores[r.IntN(5)%4], fmt.Sprint("id", 1+r.IntN(s.asked+1))
		switch n := r.IntN(100); {
		case n < 78:
			s.randomAcquire(r, name, earlier)
		case n < 91: // it may be no lease, which is as good
			_, _ = s.state.ReleaseWith(s.now, semaphore.Ref{ID: earlier}, 0, semaphore.Usage{Backoff: time.Duration(r.IntN(4)/3) * time.Minute})
		case n < 92:
			_, _ = s.state.Revoke(s.now, "", earlier, "")
		case n < 95:
			s.edit(name, func(d *engine.Definition) { d.Limit, d.ShareMax = max(2, d.Limit-2), min(d.ShareMax, 2) })
		case n < 97:
			s.setPaused(name, true)
		case n < 99:
			s.disable(name, "0")
		default:
			s.state.Rest(s.now + time.Hour)
		}
		s.advanceWithPolls(time.Duration(1+r.IntN(20)) * time.Second)
	}
	if r.IntN(3) == 0 {
		s.advanceWithPolls(sceneMinHold - time.Minute)
	}
	s.asker = []*auth.Principal{auth.Everyone, auth.Everyone, operatorOf("s0", "s2", "s3")}[r.IntN(3)]
}

const sceneMinHold = 10 * time.Minute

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
		d.ShareBy, d.ShareMax = "tenant", r.IntN(d.Limit+1)
	}
	if name == "s0" && r.IntN(3) > 0 {
		quota := semaphore.Budget{Amount: 60, Window: "day"}
		d.Limit, d.Limits.Budgets = d.Limit+r.IntN(2)*20, tokens()
		d.Limits.ShareBudgets = map[string]map[string]semaphore.Budget{"*": {"tokens": quota}}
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
	wants := fmt.Sprint(name, "=", 1+r.IntN(3)/2+r.IntN(5)/4*2)
	if other := sceneSemaphores[1+r.IntN(3)]; name != "s0" && other != name && r.IntN(3) == 0 {
		wants += " " + other
	}
	id := fmt.Sprint("id", s.asked+1)
	holder, program, nested := "host sleep", id, "none" // permitd run, with its default name
	outer, held := s.state.HeldLease(earlier)
	switch n := r.IntN(10); {
	case n < 3: // a program with a name of its own, which may hold one semaphore while it waits for another
		holder, nested = fmt.Sprint("job", r.IntN(3)), ""
		program = holder
	case n < 4: // a job that is started again and again
		holder, nested, wants = "cron "+name, "", name
	case n < 5:
		holder, nested = "anonymous@127.0.0.1", ""
	case n < 7 && held && outer.Holder.Name == holder:
		program, nested = s.programs[earlier], earlier
	}
	s.programs[id] = program
	way := r.IntN(12)
	s.acquire(holder, wants, tenant(sceneTenants[r.IntN(3)]), cost(r.Int64N(60)), nestedIn(nested), func(a *engine.Acquire) {
		a.Priority, a.Holder.Principal, a.Holder.Address = r.IntN(3), "anonymous", "127.0.0.1"
		switch way {
		case 0:
			superseding(a)
		case 1:
			a.Consume = true
		case 2: // a long poll
			a.Key = id
		case 3: // a poll that is away between its calls
			a.Key, a.Wait = id, 2*time.Second
		case 4:
			a.Keep = true
		case 5:
			a.TTL = engine.Never
		}
	})
	if way == 6 {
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
	_, ofTemplate, err := s.state.SetPaused(s.now, time.Now(), name, paused, engine.Condition{}, "ops")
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

// run runs a printed command with the asker's token, and checks that token as the server does. The names of scenes need no quotes.
func (s *scene) run(line string) error {
	flags := pflag.NewFlagSet("permitd", pflag.ContinueOnError)
	share, common, slots := flags.String("share", "", ""), flags.Bool("common", false, ""), flags.String("disabled-slots", "", "")
	s.must(nil, flags.Parse(strings.Fields(line)[1:]))
	verb, name, last := flags.Arg(0), flags.Arg(1), flags.Arg(2)
	if verb == "nodes" && name == "resume" {
		s.state.EndRest(s.now)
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
		_, err = s.state.Refill(s.now, name, semaphore.Refill{Budget: last, Share: *share, Common: *common})
	case verb == "resume":
		s.setPaused(name, false)
	case verb == "edit" && *slots == "''":
		s.disable(name)
	default:
		err = errors.New("unknown command")
	}
	return err
}

// facts has what no command may change unless its text says so, under the words that say it.
func (s *scene) facts() map[string]int64 {
	facts := map[string]int64{}
	for _, name := range sceneSemaphores {
		sem, _ := s.state.Semaphore(s.now, name)
		if sem.Declared {
			facts["template"]++
		}
		for _, sh := range cmp.Or(sem.Status.Detail, &semaphore.Detail{}).Shares {
			if sh.Budgets != nil {
				facts["--share "+sh.Name+" "] = sh.Budgets.Budgets[0].Balance - 60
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

// follow runs the commands of some actions. Then the holders that were told to stop release.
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
func (s *scene) obstacle(id string) string {
	w, waits := s.state.Waiter(s.now, id)
	behind, _ := s.state.Waiter(s.now, w.Behind)
	claimant, _ := s.state.Waiter(s.now, w.ReservedFor)
	if !waits {
		return ""
	}
	return fmt.Sprint(w.BlockedAt, w.Obstacle.Cause, w.OwnBudget, ", behind ", behind.FirstID, ", reserved for ", claimant.FirstID)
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

func TestTheCommandsOfAStepRemoveItsObstacleAndChangeNothingElse(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	kinds := map[string]int{}
	eachWaiter(t, func(build func() *scene, id string, e Explanation) error {
		if len(e.Actions) == 0 || !e.Cycle && strings.HasSuffix(e.Steps[0].Text, "is waiting itself.") { // then all commands are of further steps
			return nil
		}
		s, actions := build(), e.Actions
		if len(e.Steps) > 1 && !e.Cycle { // the commands of the further steps are alternatives, but a holder may be in the way of both
			further := s.why(e.Steps[1].ID).Items[0].Actions
			actions = slices.DeleteFunc(slices.Clone(actions), func(a Action) bool {
				return slices.Contains(further, a) && (len(e.Steps[0].Holders) == 0 || !strings.Contains(a.Text, e.Steps[0].Semaphore))
			})
		}
		before := s.obstacle(id)
		s.advanceWithPolls(3 * time.Second)
		if len(actions) == 0 || s.obstacle(id) != before {
			return nil // time alone has changed the scene
		}
		for _, a := range actions {
			kinds[a.Kind]++
		}
		superseded := strings.Contains(e.Steps[0].Text, "is revoked, and ends") && s.anyWaitsFor(semaphore.CauseRevoking)
		err := s.follow(actions)
		if err != nil {
			return err
		}
		if e.Cycle && !slices.ContainsFunc(s.why(id).Items, func(now Explanation) bool { return now.Cycle && slices.Equal(idsOf(now), idsOf(e)) }) {
			return nil // that deadlock has ended, and the request may have to queue as any other
		}
		if superseded {
			return nil // the request that supersedes is passed over until that holder has stopped, and may then take the permits first
		}
		w, waits := s.state.Waiter(s.now, id)
		stillFull := actions[0].Kind == "revoke_lease" && w.BlockedAt == e.Steps[0].Semaphore && w.Obstacle.Cause == e.Steps[0].Cause
		if waits && !w.Away && (stillFull || s.obstacle(id) == before) {
			return fmt.Errorf("in vain: afterwards, %safter the advice", textOf(s.why(id)))
		}
		return nil
	})
	if len(kinds) != 6 {
		t.Errorf("the scenes do not lead to each kind of action: %v", kinds)
	}
}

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
		if step.Next == "" || !strings.Contains(step.Text, "itself") && !strings.Contains(step.Text, "each other") || len(step.Holders) == 0 {
			return nil
		}
		causes["nested"]++
		if e.Cycle {
			causes["cycle"]++
		}
		s := build()
		leases, _, _ := s.state.Leases(s.now, step.Semaphore, "", 0, 0, pageSize)
		if !slices.ContainsFunc(leases, func(l engine.LeaseInfo) bool { return s.programs[l.ID] == s.programs[step.Next] }) {
			return errors.New("no holder has made the next request")
		}
		return nil
	})
	if len(causes) != 11 {
		t.Errorf("the scenes do not have each cause, a nested request and a cycle: %v", causes)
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

func TestWithoutWaitersWhySaysWhatATryWouldMeet(t *testing.T) {
	t.Parallel()
	outcomes, blocked := map[bool]int{}, regexp.MustCompile(`The tenant t1 (is at its cap|has its own budget tokens, which has 0 left)`)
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
			_, granted := s.state.HeldLease(s.acquire("try", name, tenant("t1"), func(a *engine.Acquire) { a.Wait = 0 }))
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
		if hidden, unknown := fmt.Sprintf("%+v", s.why("s1")), fmt.Sprintf("%+v", s.why("s9")); strings.ReplaceAll(hidden, "s1", "s9") != unknown {
			t.Fatalf("seed %d: a hidden semaphore is answered otherwise than an unknown one: %s", seed, hidden)
		}
	}
}
