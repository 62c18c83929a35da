package pagetests

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// newcomersQuestions maps what a new user might type to the passage that answers it. The pairs are model-labelled.
var newcomersQuestions = map[string]string{
	"stop cron jobs overlapping": "scripts#a-script-that-locks-itself",
	"mutex across servers":       "limits#a-distributed-lock-or-mutex",
	"who has the lock":           "queue#who-holds-the-permit",
	"force unlock":               "stepping-in#freeing-a-stuck-permit-force-unlock",
	"increase concurrency":       "stepping-in#raising-a-limit",
	"heartbeat":                  "leases#the-ttl",
	"enable https":               "security#tls",
	"api key authentication":     "security#security-and-authentication",
	"high availability":          "operating#high-availability",
	"run in docker":              "operating#docker",
	"grafana dashboard":          "monitoring#prometheus-and-grafana",
	"noisy neighbor":             "tenants#tenants",
	"urgent jobs first":          "limits#urgent-jobs-first",
	"daily quota":                "rates#calendar-quotas",
	"leader election":            "python#leader-election",
	"read write lock":            "scripts#readers-and-one-writer",
	"how fast is it":             "performance#performance-and-sizing",
	"downgrade":                  "upgrading#rolling-back",
	"avoid deadlock":             "troubleshooting#deadlocks",
	"try lock without blocking":  "queue#how-long-a-request-waits",
	"worker crashes":             "leases#when-a-worker-crashes",
	"rate limit per user":        "limits#a-rate-limit-per-user",
	"express rate limit":         "web-routes#express",
	"change the port":            "operating#changing-the-port",
	"endpoints":                  "api#endpoints",
	"redlock":                    "guarantees#why-not-redlock",
	"FIFO":                       "queue#the-queue",

	"policy_in_use":   "errors#policy_in_use",
	"policy rollback": "policy-writing#replacing-a-policy",

	"limit by IP address":                  "web-routes#users-ip-addresses-and-api-keys",
	"C# or PHP SDK":                        "api#rest-api",
	"serverless Lambda":                    "api#consume",
	"lock expired REST renew":              "api#renew-and-release",
	"check status without acquiring":       "api#reading-a-semaphore",
	"nested reentrant lock":                "scripts#parallel-builds-on-one-machine",
	"scheduled task once":                  "scripts#a-cron-job-on-ten-machines",
	"skip if already running":              "scripts#a-script-that-locks-itself",
	"cancel a waiting request":             "api#cancelling-a-waiting-request",
	"which languages have an SDK":          "clients#client-libraries",
	"mock in unit test":                    "python#testing",
	"CORS error":                           "javascript#allowing-your-site",
	"notified of lost lease":               "clients#when-a-lease-is-lost",
	"cancel acquire timeout":               "clients#waiting-and-timeouts",
	"fallback when permitd is down":        "clients#failing-open",
	"extend a lock":                        "leases#the-ttl",
	"keep lock alive":                      "leases#the-ttl",
	"GC pause":                             "leases#fencing-tokens",
	"stale lock":                           "leases#when-a-worker-crashes",
	"forgets to unlock":                    "leases#holders-that-hang",
	"unlock from different process":        "retries#handing-a-lease-to-another-process",
	"notified without retry loop":          "queue#the-queue",
	"lock multiple resources atomically":   "queue#several-semaphores-in-one-request",
	"fail fast tryLock":                    "queue#how-long-a-request-waits",
	"clean up unused locks":                "semaphores#deleting-and-expiry",
	"change limit at runtime":              "semaphores#changing-a-semaphore",
	"remaining requests without consuming": "rates#looking-at-a-balance",
	"token bucket":                         "rates#budgets",
	"leaky bucket":                         "rates#budgets",
	"fixed window":                         "rates#budget-or-sliding-window",
	"rolling window":                       "rates#budget-or-sliding-window",
	"combine multiple limits":              "rates#naming-the-rate-in-a-request",
	"delayed instead of rejected":          "rates#naming-the-rate-in-a-request",
	"free and paid plans":                  "semaphores#templates",
	"whitelist a caller":                   "semaphores#which-definition-applies",
	"expensive calls count more":           "rates#costs",
	"dry run":                              "semaphores#a-dry-run",
	"same key twice":                       "retries#two-calls-with-the-same-key",
	"recursive lock":                       "leases#leases-losses-and-fences",
	"split brain":                          "guarantees#network-partitions-and-split-brain",
	"network partition":                    "guarantees#network-partitions-and-split-brain",
	"single point of failure":              "operating#high-availability",
	"do I need NTP":                        "guarantees#clocks-and-expiry",
	"clock skew":                           "guarantees#clocks-and-expiry",
	"admin UI":                             "stepping-in#the-console",
	"cancel a pending request":             "stepping-in#removing-a-waiter",
	"reset a rate limit":                   "stepping-in#refilling-a-budget",
	"add credits":                          "stepping-in#topping-up-a-budget",
	"do I need Redis":                      "redis#redis",
	"where is data stored":                 "operating#where-the-data-is-stored",
	"use PostgreSQL":                       "operating#where-the-data-is-stored",
	"how many redis instances":             "redis#what-each-setup-promises",
	"share an existing redis":              "redis#settings-of-redis",
	"AWS ElastiCache":                      "redis#managed-services",
	"helm chart":                           "operating#kubernetes",
	"debug log level":                      "monitoring#logs",
	"redis goes down":                      "redis#node-failure",

	"limit openai tokens per minute across workers": "model-apis#openai-and-other-model-apis",

	"what happens if the server goes down": "guarantees#outages",
	"change a limit without restart":       "semaphores#changing-a-semaphore",

	"two clients hold same lock": "troubleshooting#more-runs-than-the-limit-allows-or-two-clients-hold-one-lock",
}

// If this test fails, put the question's words into the passage or its heading.
func TestTheAnswerToANewcomersQuestionIsAmongTheFirstThreeHits(t *testing.T) {
	t.Parallel()
	const (
		paste = `void Object.assign(document.querySelector("[name=search]"), {value: %q})
			.dispatchEvent(new Event("input"))`
		firstThree = `[...document.querySelectorAll("#found a")].slice(0, 3).map(a => a.getAttribute("href")).join(" ")`
	)
	v := openTab(t, serve(t).url+"/docs/")

	for question, want := range newcomersQuestions {
		v.runActions(chromedp.Evaluate[chromedp.Void](fmt.Sprintf(paste, question)))
		v.waitForText("“" + question + "”")

		if got := strings.Fields(v.evalText(firstThree)); !slices.Contains(got, want) {
			t.Errorf("%q finds %v, want %s among them", question, got, want)
		}
	}
}
