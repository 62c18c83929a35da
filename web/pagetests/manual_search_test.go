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

	"do I need Redis": "faq#do-i-need-redis",
	"redis goes down": "faq#what-happens-when-redis-goes-down",
	"split brain":     "faq#what-happens-in-a-network-partition-is-split-brain-possible",
	"extend a lock":   "faq#how-do-i-extend-a-lock-or-keep-it-alive",
	"FIFO":            "queue#the-queue",

	"limit openai tokens per minute across workers": "model-apis#openai-and-other-model-apis",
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
