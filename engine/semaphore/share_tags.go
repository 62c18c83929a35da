package semaphore

import (
	"cmp"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// When tokens are scarce rather than permits, equal numbers of permits are not fair: the tenant with the costlier calls
// would drain the budget. So while a budget is short, shares are ordered by start-time fair queueing. Each share has a
// tag, each grant advances that tag by the seconds of the semaphore that it uses up, and the lowest tag is next.
//
// Say the budget refills 100 tokens a second, acme's calls cost 100 and beta's cost 10. A grant advances acme's tag by
// 1 and beta's by 0.1, so beta makes ten calls for each of acme's.

// tags is the order of the shares while a budget is short. Both orders are kept all the time, so switching between them
// walks nothing.
type tags struct {
	// byTag has the same requests as queue.candidates, with the tag as their rank.
	byTag requestSet
	// asked is what those candidates ask for together.
	asked total

	// budgetShort says that a budget is short, so the tags decide and advance.
	budgetShort bool
	// awaitedBudget is the budget that the first candidate waits for, or "".
	awaitedBudget string
	// scarce has the budgets that were short since they were last full.
	scarce map[string]bool

	// virtual is the virtual time: the highest tag that was served. A share that begins to wait starts here.
	virtual float64
	// highest is the highest of all tags.
	highest float64
	// floor is what lower tags count as. It rises to highest when no budget is scarce, which forgets past use.
	floor float64
}

// chooseShareOrder decides which order holds now. A budget is short if a request waits for it, or if it is not full and
// cannot pay the first request of every share.
func (s *State) chooseShareOrder(sem *semaphore) {
	ss := sem.shares
	if ss == nil {
		return
	}
	short := false
	for b := range sem.budgets.Buckets {
		tokens := b.Tokens(s.now - s.late)
		full := tokens >= b.Capacity()
		cannotPayAll := !full && float64(tokens) < ss.asked.cost(b)
		if b.Name() == ss.awaitedBudget || cannotPayAll {
			short = true
			ss.scarce[b.Name()] = true
		} else if full {
			delete(ss.scarce, b.Name())
		}
	}
	if len(ss.scarce) == 0 {
		ss.virtual = ss.highest
		ss.floor = ss.highest
	}
	if short != ss.budgetShort {
		ss.budgetShort = short
		s.markPending(sem)
	}
}

// noteWait notes that the first candidate has to wait so long for a bucket. That counts as a shortage only if it lacks
// no permits. ss may be nil.
func (ss *shares) noteWait(r *request, wait time.Duration, b budget.Bucket) {
	if ss == nil {
		return
	}
	ss.awaitedBudget = ""
	if wait > 0 && b != (budget.Bucket{}) && ss.sem.available() >= r.permits(ss.sem).Weight {
		ss.awaitedBudget = b.Name()
	}
}

// startTag returns the tag of a share's next request. Time in which it had no candidate earns no credit.
func (ss *shares) startTag(sh *share) float64 {
	if sh.subqueue.candidate.sem == nil {
		return max(sh.tag, ss.virtual)
	}
	return max(sh.tag, ss.floor)
}

// reindexByTag replaces the head of a share in byTag. The zero entry takes it out.
func (ss *shares) reindexByTag(sh *share, head entry) {
	if before := sh.indexed.byTag; before.r != nil {
		ss.byTag.Delete(before)
		ss.asked.add(before.r, -1)
	}
	if head.r != nil {
		// A candidate that stays as it is keeps its place although the floor has risen, since nothing would serve the
		// new order.
		if head != sh.subqueue.candidate.head {
			sh.tag = ss.startTag(sh)
		}
		head.rank = sh.tag
		head = promotedFirst(head)
		ss.byTag.Set(head)
		ss.asked.add(head.r, 1)
	}
	sh.indexed.byTag = head
	if ss.byTag.Len() == 0 {
		ss.awaitedBudget = ""
	}
}

// service returns how many seconds of the semaphore a grant uses up: those of its scarcest resource. No more of a cost
// counts than a bucket can owe.
func (sh *share) service(weight int, charged map[string]int64) float64 {
	const least = 1e-6 // least makes requests that cost nothing take turns too.
	ss := sh.shares
	sem := sh.shares.sem
	held := min(cmp.Or(sh.holdTimes, sem.holdTimes).mean, sem.holdTimes.mean) // See RATIONALE.md.
	longest := max(least, float64(weight)*max(held, sem.def.MinHold.Seconds())/float64(sem.def.Limit))
	for b := range sem.budgets.Buckets {
		if ss.scarce[b.Name()] {
			longest = max(longest, b.Seconds(charged[b.Name()]))
		}
	}
	return longest
}

// advanceTag counts a grant while a budget is short. A grant out of turn leaves the virtual time alone. Its share may
// be far ahead of the others, and a new share would have to wait until they had caught up.
func (ss *shares) advanceTag(sh *share, p *Permits, outOfTurn bool) {
	start := ss.startTag(sh)
	sh.tag = start + sh.service(p.Weight, p.Cost)
	if !outOfTurn {
		ss.virtual = max(ss.virtual, start)
	}
	ss.highest = max(ss.highest, sh.tag)
	ss.awaitedBudget = ""
}

// correctShare corrects the tag of a share when the real cost of a lease, p.Cost, differs from what was charged at its
// grant.
func (s *State) correctShare(sem *semaphore, l *Lease, p *Permits, charged map[string]int64) {
	ss := sem.shares
	if ss == nil {
		return
	}
	s.chooseShareOrder(sem)
	sh := ss.open(p.Share)
	more := sh.service(p.Weight, p.Cost) - sh.service(p.Weight, charged)
	if r, held := sem.holders.Get(l.Fence); held && r.tagged {
		sh.tag = max(sh.tag, ss.floor) + more
	} else if more > 0 { // the tag lacks the estimate, so there is nothing to give back
		sh.tag = ss.startTag(sh) + more
	}
	ss.highest = max(ss.highest, sh.tag)
	s.updateCandidate(&sh.subqueue)
}
