package admincmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/engine/shellword"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/parse"
)

// definitionFields are the fields of a definition that flags have set, as the body of a PATCH. A flag with an empty
// value sets its field to nil, which removes the setting.
type definitionFields map[string]any

// addDefinitionFlags adds a flag for each field of a definition. The result is filled when they are parsed.
func addDefinitionFlags(cmd *cobra.Command) definitionFields {
	fields := definitionFields{}
	flags := cmd.Flags()
	cmd.PostRun = fields.explainExpiry
	add := func(name string, read func(string) (any, error), usage string) {
		cli.FuncFlag(flags, name, usage, func(text string) (err error) {
			field := strings.ReplaceAll(name, "-", "_")
			fields[field] = nil
			if text != "" {
				fields[field], err = read(text)
			}
			return err
		})
	}
	text := func(text string) (any, error) { return text, nil }
	number := func(text string) (any, error) { return parse.Int64(text) }
	list := func(text string) (any, error) {
		names := strings.Split(text, ",")
		for i := range names {
			names[i] = strings.TrimSpace(names[i])
		}
		return names, nil
	}
	flags.String("limit", "",
		"the `number` of permits; the same as the argument LIMIT")
	add("ttl", text,
		"the `duration` that a lease lasts without a renewal, unless the request sets a TTL (default 30s)")
	add("ttl-max", text,
		"the longest `duration` that requests may ask for as their TTL (default 1h)")
	add("min-hold", text,
		"the minimum `duration` between two grants of the same permit")
	add("hold-max", text,
		"leases older than this `duration` are not renewed any more")
	add("expires-in", text,
		"delete the semaphore once it has been unused for this `duration`")
	add("max-waiters", number,
		"the maximum `number` of waiters; further requests are refused immediately (default 100000)")
	add("share-by", text,
		"the `attribute` that names the tenant, or user; the tenant with the fewest permits is served next")
	add("share-max", number,
		"the `number` of permits that one tenant may have (default: no limit)")
	cli.RepeatableFlag(flags, "share-override",
		"`TENANT=PERMITS` replaces --share-max for one tenant; may be repeated",
		fields.entrySetter("share_overrides", number))
	fields.addBudgetFlags(flags)
	add("backoff-max", text,
		"the longest `duration` of a backoff (default: 1m, but 0 with tenants or a policy and no budget)")
	add("slots", list,
		"comma-separated `names` of the permits; their count sets the limit")
	add("disabled-slots", list,
		"`names` or numbers of the slots to disable, separated by commas; in an edit, "+
			"+3 disables slot 3 and -2 enables slot 2")
	flags.BoolFunc("observe-only",
		"grant what the limit, a budget or a cap would hold back, and count it; --observe-only=false enforces",
		func(text string) (err error) {
			fields["observe_only"], err = parse.Bool(text)
			return err
		})
	binding := func(name string) (any, error) {
		return map[string]any{"name": name, "version": nil}, nil
	}
	add("policy", binding,
		"the `name` of the policy that decides on requests")
	add("description", text,
		"`text` for people")
	return fields
}

// explainExpiry prints what --expires-in has done, since its name suggests a temporary limit.
func (f definitionFields) explainExpiry(cmd *cobra.Command, _ []string) {
	text, _ := f["expires_in"].(string)
	if d, err := parse.Duration(text); err == nil && d > 0 {
		cli.PrintNotice(cmd.ErrOrStderr(),
			"--expires-in deletes a semaphore once it has been unused for %s; it does not make the limit temporary",
			text)
	}
}

// entrySetter returns the setter of a flag that adds KEY=VALUE to an object. An empty value removes the key.
func (f definitionFields) entrySetter(field string, read func(string) (any, error)) func(string) error {
	return func(pair string) (err error) {
		entries := f.object(field)
		key, text, found := strings.Cut(pair, "=")
		if !found {
			return fmt.Errorf("write NAME=VALUE: put a name and an equals sign before %q", pair)
		}
		if _, twice := entries[key]; twice && strings.Contains(text, "/") {
			return fmt.Errorf("%s is set twice; set each name once, and for a second limit write %s",
				key, shellword.Quote(key+"2="+text+",counts="+key))
		} else if twice {
			return fmt.Errorf("%s is set twice; set each name once", key)
		}
		entries[key] = nil
		if text != "" {
			entries[key], err = read(text)
		}
		return err
	}
}

// object returns the object in a field, and adds it if there is none.
func (f definitionFields) object(field string) definitionFields {
	if f[field] == nil {
		f[field] = definitionFields{}
	}
	return f[field].(definitionFields)
}

// setLimit sets the field "limit" from the arguments NAME [LIMIT], or from --limit. If relative is true, a value such
// as "+2" stays a string, which the server adds to the present limit.
func (f definitionFields) setLimit(cmd *cobra.Command, args []string, relative bool) (err error) {
	given := slices.Clone(args[1:])
	if flag := cmd.Flag("limit"); flag.Changed {
		given = append(given, flag.Value.String())
	}
	switch {
	case len(given) == 0:
	case len(given) > 1:
		return fmt.Errorf("give LIMIT or --limit, not both; got the limits %q", given)
	case relative && strings.HasPrefix(given[0], "+"):
		f["limit"] = given[0]
	default:
		f["limit"], err = parse.Int(given[0])
		// In "--observe-only false", the word false is not the flag's value, and arrives here as LIMIT.
		if _, boolErr := parse.Bool(given[0]); err != nil && boolErr == nil && f["observe_only"] != nil {
			return fmt.Errorf("write --observe-only=%s, with an equals sign", shellword.Quote(given[0]))
		}
		if err != nil {
			return fmt.Errorf("LIMIT %w", err)
		}
	}
	return nil
}

// definition returns the whole definition for the arguments NAME [LIMIT].
func (f definitionFields) definition(cmd *cobra.Command, args []string) (d client.Definition, err error) {
	if err := f.setLimit(cmd, args, false /* relative */); err != nil {
		return d, err
	}
	if _, err := f.expandRates(nil /* current */, false /* keepsOthers */); err != nil {
		return d, err
	}
	if slots, hasSlots := f["slots"]; hasSlots {
		names, _ := slots.([]string)
		limit, _ := f["limit"].(int)
		if err := api.CheckSlots(names, limit); err != nil {
			return d, err
		}
	}
	limitIsOptional := f["slots"] != nil || f["budgets"] != nil || f["share_budgets"] != nil
	if f["limit"] == 0 && limitIsOptional {
		cli.Warn(cmd, "LIMIT 0 is treated as omitted; permitd pause stops all grants")
	}
	if f["limit"] == nil && !limitIsOptional {
		return d, errors.New(
			"LIMIT is missing: give the number of permits, name them with --slots, or set a --budget or a --rate")
	}
	text, err := json.Marshal(f)
	if err != nil {
		return d, err
	}
	err = json.Unmarshal(text, &d)
	return d, err
}

// addBudgetFlags adds the flags for budgets and share_budgets.
func (f definitionFields) addBudgetFlags(flags *pflag.FlagSet) {
	add := func(name string, set func(string) error, usage string) {
		cli.RepeatableFlag(flags, name, usage+"; may be repeated", set)
	}
	add("rate", f.addRates,
		"allow requests at this `rate`, such as 10/s, 500/1m,burst=20 or the list '10/s;1000/day'; "+
			"one rate is short for --budget requests=RATE")
	add("budget", f.entrySetter("budgets", readBudget),
		"`NAME=RATE` is a token bucket: tokens=2M/1m[,burst=N][,debt_max=N][,counts=COST]")
	add("quota", f.entrySetter("budgets", readQuota),
		"`NAME=N/PERIOD` is a quota that resets each hour, day or month: "+
			"daily=5M/day[,zone=ZONE][,debt_max=N][,counts=COST]")
	add("share-budget", f.tenantEntrySetter(readBudget, "tokens=200k/1m"),
		"`TENANT:NAME=RATE` is --budget for one tenant, or with * for each of the others")
	add("share-quota", f.tenantEntrySetter(readQuota, "calls=5M/day"),
		"`TENANT:NAME=N/PERIOD` is the same for --quota")
}

// tenantEntrySetter is entrySetter for TENANT:NAME=VALUE. example is a NAME=VALUE that read accepts.
func (f definitionFields) tenantEntrySetter(read func(string) (any, error), example string) func(string) error {
	return func(text string) error {
		tenant, pair, found := strings.CutLast(text, ":")
		if !found {
			return fmt.Errorf("write TENANT:NAME=VALUE, such as '*:%s'", example)
		}
		setBudget := f.object("share_budgets").entrySetter(tenant, read)
		if err := setBudget(pair); err != nil {
			return fmt.Errorf("after %q, %w", tenant+":", err)
		}
		return nil
	}
}

// readBudget parses a text such as "500/1m,burst=20" into the API's object for a budget.
func readBudget(text string) (any, error) {
	parts := splitOptions(text)
	amount, per, err := parse.Rate(parts[0])
	if strings.Contains(parts[0], "burst") {
		return nil, errors.New("the burst follows the rate after a comma, as in " + parse.BurstExample(text))
	}
	if err != nil {
		return nil, fmt.Errorf("the rate %w", err)
	}
	return withOptions(map[string]any{"rate": parse.FormatRate(amount, per)}, parts[1:], "burst", "debt_max", "counts")
}

// readQuota parses a text such as "5M/day,zone=Europe/Paris" into the API's object for a budget.
func readQuota(text string) (any, error) {
	parts := splitOptions(text)
	count, per, _ := strings.Cut(parts[0], "/")
	amount, err := parse.Amount(count)
	if err != nil || per == "" {
		return nil, errors.New("write NAME=N/hour, /day or /month without separators in N, such as calls=5M/day")
	}
	quota := map[string]any{"quota": amount, "per": strings.TrimSpace(per)}
	return withOptions(quota, parts[1:], "zone", "debt_max", "counts")
}

// optionsMax is more options than a budget can have.
const optionsMax = 8

// splitOptions returns the value of a budget, followed by its first optionsMax options.
func splitOptions(text string) (parts []string) {
	for more := true; more && len(parts) <= optionsMax; {
		var part string
		part, text, more = parse.CutOption(text)
		parts = append(parts, part)
	}
	return parts
}

// withOptions adds FIELD=VALUE pairs to a budget. An empty value removes the field.
func withOptions(budget map[string]any, options []string, known ...string) (_ any, err error) {
	for _, option := range options {
		name, value, found := strings.Cut(strings.TrimSpace(option), "=")
		name = strings.ReplaceAll(name, "-", "_")
		_, twice := budget[name]
		switch {
		case !found || twice || !slices.Contains(known, name):
			return nil, fmt.Errorf("cannot read %q: the options after a comma are %s=, each at most once",
				option, strings.Join(known, "=, "))
		case value == "":
			budget[name] = nil
		case name == "zone" || name == "counts":
			budget[name] = value
		default:
			if budget[name], err = parse.Amount(value); err != nil {
				return nil, fmt.Errorf("%s %w", name, err)
			}
		}
	}
	return budget, nil
}
