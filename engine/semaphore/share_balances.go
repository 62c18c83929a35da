package semaphore

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// ShareBalance is what a share has left of its own budgets, or a name of a template of its common budgets.
type ShareBalance struct {
	// Semaphore is the name of a template. Only TemplateBalances sets it, in place of Share.
	Semaphore string
	// Share is the name. A name that is over NameMax bytes or has control characters is not kept: then Share is its
	// SHA-256 in hexadecimal, and Hashed is set.
	Share  string
	Hashed bool
	// Cursor continues the list behind this share, as BalanceFilter.After. It is never empty.
	Cursor string
	// Budgets are sorted by name. There are none if the share has no budgets of its own, or none any more.
	Budgets []BudgetStatus
}

// Left returns the smallest fraction of a full budget that the share has left. It is at most 1, and negative in debt.
func (b ShareBalance) Left() float64 {
	left := 1.0
	for _, status := range b.Budgets {
		left = min(left, float64(status.Balance)/float64(status.Capacity()))
	}
	return left
}

// BalanceFilter says which balances of shares to list. The zero value matches all.
type BalanceFilter struct {
	Share  string // Share selects one share, even if it has spent nothing. The other fields are then ignored.
	Prefix string // Prefix selects the names that begin with it.
	After  string // After is the Cursor behind which the list begins.
}

// ShareBalances returns at most count balances of the shares of a semaphore, in byte order of their names. A share has
// a balance from its first charge until its budgets are full again. The cost does not depend on how many there are. The
// error is ErrUnknownSemaphore.
func (s *State) ShareBalances(
	now time.Duration, name string, f BalanceFilter, count int,
) (list []ShareBalance, err error) {
	s.Expire(now)
	sem, _ := s.findOrPreview(name)
	if sem == nil {
		return nil, unknownSemaphore(name)
	}
	add := func(entry ShareBalance, balance *budget.Balance) {
		entry.Budgets = s.statusOf(balance)
		list = append(list, entry)
	}
	if f.Share != "" {
		add(ShareBalance{Share: f.Share, Cursor: f.Share}, s.listedShareBalance(sem, f.Share))
		return list, nil
	}
	prefix := shareKey(name, "")
	from := ""
	if f.After != "" {
		from = prefix + f.After + "\x00"
	}
	for key := range s.ledger.Range(prefix+f.Prefix, from) {
		if len(list) >= count {
			break
		}
		share := key[len(prefix):]
		// The share without a name needs a cursor too, and no name sorts before this one.
		entry := ShareBalance{Cursor: max(share, "\x01")}
		entry.Share, entry.Hashed = strings.CutPrefix(share, shareSeparator)
		add(entry, s.ledger.Open(key, s.rules(sem.def.BudgetsOf(share), sem.dataLossUnix)))
	}
	return list, nil
}

// TemplateBalances returns at most count names that come after after, in byte order, and leaves idle names unloaded.
// Only the template's names whose budgets are topped up or not full have Budgets. The others are listed so that the
// cost depends on count alone, and the caller skips them. A declared name belongs to the template that it would follow
// otherwise. The error is ErrUnknownTemplate.
func (s *State) TemplateBalances(now time.Duration, pattern, after string, count int) (list []ShareBalance, err error) {
	s.Expire(now)
	if _, err := s.Template(pattern); err != nil {
		return nil, err
	}
	prefix, _, _ := strings.Cut(pattern, "*")
	for name := s.nextName(prefix, after); name != "" && len(list) < count; name = s.nextName(prefix, name) {
		entry := ShareBalance{Semaphore: name, Cursor: name}
		if t := s.templates.match(name); t != nil && t.Pattern == pattern {
			entry.Budgets = s.statusOf(s.commonBalance(name))
		}
		toppedUp := slices.ContainsFunc(entry.Budgets, func(b BudgetStatus) bool { return b.TopUp > 0 })
		if entry.Left() == 1 && !toppedUp {
			entry.Budgets = nil
		}
		list = append(list, entry)
	}
	return list, nil
}

// nextName is nextOwner, and also finds the names that are loaded.
func (s *State) nextName(prefix, after string) string {
	next := s.nextOwner(prefix, after)
	s.semaphores.Ascend(max(prefix, after+"\x00"), func(loaded string, _ *semaphore) bool {
		if strings.HasPrefix(loaded, prefix) && (next == "" || loaded < next) {
			next = loaded
		}
		return false
	})
	return next
}

// commonBalance returns the balance of a name's common budgets, without loading the name.
func (s *State) commonBalance(name string) *budget.Balance {
	if sem, ok := s.findLoaded(name); ok {
		return &sem.budgets
	}
	return s.ledger.Open(name, s.rulesOfKey(name))
}

func (s *State) statusOf(balance *budget.Balance) (list []BudgetStatus) {
	for b := range balance.Buckets {
		list = append(list, b.Status(s.now))
	}
	return list
}

// shareNameMax bounds the name of a share, in bytes. No attribute of a request is longer.
const shareNameMax = 1024

func shareTooLong(share string) error {
	return invalid("share", "has %d bytes, but no request can name a tenant of over %d", len(share), shareNameMax)
}

// listedHash matches how lists show a share that is Hashed. The command line and the console add the prefix.
var listedHash = regexp.MustCompile(`^(?:sha256:)?([0-9a-f]{64})$`)

// hashedShareKey is shareKey, but takes a name that matches listedHash for the hash of another name.
func hashedShareKey(semaphore, share string) string {
	if match := listedHash.FindStringSubmatch(share); match != nil {
		return semaphore + shareSeparator + shareSeparator + match[1]
	}
	return shareKey(semaphore, share)
}

// listedShareKey is shareKey for a name that an operator may have copied from a list. A tenant's real name can look
// like a hash too. So a hash stands for another name only while a list shows it.
//
// A tenant that is named after the digest of its API key has no balance until it spends, and a top-up must still reach
// it.
func (s *State) listedShareKey(semaphore string, d *Definition, share string) string {
	hashed := hashedShareKey(semaphore, share)
	if _, named := d.LimitsOrNone().ShareBudgets[share]; !named && s.ledger.Find(hashed) != nil {
		return hashed
	}
	return shareKey(semaphore, share)
}

// listedShareBalance is shareBalance for such a name.
func (s *State) listedShareBalance(sem *semaphore, share string) *budget.Balance {
	key := s.listedShareKey(sem.name, &sem.def, share)
	return s.ledger.Open(key, s.rules(sem.def.BudgetsOf(share), sem.dataLossUnix))
}
