// The search of the documentation. It runs in the browser, on the text that this server sends, so it needs no internet.

/** @typedef {{id: string, page: string, heading: string, text: string}} Passage The text below a heading. Its id is a link. */

const resultsMax = 20
/** These words say nothing about a question's topic. */
const fillers = new Set(`a an the i my me we our us you your he she it its they them their this that these those there
	am is are was were be been do does did don doesn isn won have has had can could should would will s t m ve
	how what when which if to of in into on at by as from for per with about than then and or but so up out
	any some something anything everything somebody someone just ever really still now instead sure everyone anyone
	use using way possible get gets got getting make want let`.split(/\s+/))
/** Each key is a term of the manual. A query with one of the everyday words after it also searches for that term. */
const everydayWords = {
	acquire: "grab obtain claim",
	authentication: "password login credentials",
	compared: "versus vs better alternative",
	console: "gui interface",
	crash: "die dies died dead killed",
	delete: "rid remove purge",
	environment: "staging prod",
	fairness: "hog monopolize greedy starve",
	hold: "own owner",
	immediately: "instantly away",
	memory: "ram oom",
	pause: "suspend disable halt",
	priority: "important vip bump jump",
	queue: "line backlog",
	restart: "reboot redeploy bounce",
	revoke: "kick steal terminate",
	rollback: "revert undo",
	stuck: "hung wedged zombie orphaned",
	tenant: "team customer organization",
	throughput: "qps rps speed scale",
	tier: "premium subscription",
	tls: "ssl https encrypt encryption",
	unreachable: "reach offline outage",
}
const input = /** @type {HTMLInputElement} */ (document.querySelector("[name=search]"))
const [found, title, list, article] = /** @type {HTMLElement[]} */ (["#found", "#found h1", "#found ol", "article"].map(s => document.querySelector(s)))

/** @returns {Promise<Passage[]>} */
const fetchPassages = async () => (await fetch("search.json")).json()

/** @type {(text: string) => string[]} Splits a text into lowercase words. A name such as min_hold is one word. */
const tokenize = text => text.toLowerCase().match(/[\p{L}\p{N}_]+/gu) ?? []

/** @type {(word: string) => string} Cuts off an English ending, so that "policies" finds "policy". */
const stem = word => word
	.replace(/(?<=\p{L}{2}([gmnpt]))\1(ing|ed)$/u, "") // "running" and "stopped" double their last consonant.
	.replace(/(?<=.{3})(ness|ing|ies|ed|es|e|y|(?<!s)s)$/u, "")

/** manualTerms maps the stem of an everyday word to the manual's term. */
const manualTerms = new Map(Object.entries(everydayWords)
	.flatMap(([term, words]) => tokenize(words).map(word => [stem(word), term])))

/** @returns {Promise<(query: string) => (Passage & {terms: string[]})[]>} a function that finds passages, the best first */
async function loadSearch() {
	const library = "../vendor/minisearch.js" // in a variable, so that the type checker leaves the library alone
	const {default: MiniSearch} = await import(library)
	const index = new MiniSearch({
		fields: ["heading", "page", "text", "cited"],
		storeFields: ["heading", "page", "text"],
		tokenize,
		processTerm: (/** @type {string} */ word) => [stem(word), word], // The whole word is for a half-typed query.
	})
	index.addAll(await fetchPassages())
	/** @type {(term: string) => number} Counts the passages that have a stem. */
	const count = term => index.search(term, {processTerm: () => term}).length
	return typed => {
		const topic = tokenize(typed).filter(word => !fillers.has(word))
		const synonyms = topic.flatMap(word => manualTerms.get(stem(word)) ?? [])
		// A passage with more of the words ranks higher. Requiring all would let one long passage hide the answer.
		return index.search([...synonyms, ...topic].join(" ") || typed, {
			prefix: true,
			// Only a word that the manual lacks can be a typo. Short words have too many neighbors.
			fuzzy: (/** @type {string} */ term) => term.length > 4 && count(term) === 0 && 0.2,
			processTerm: stem,
			boost: {heading: 3, cited: 1.5},
			// MiniSearch judges rarity within each field, and among headings even "job" is rare. So each word is also
			// weighted by its rarity in the whole manual.
			boostTerm: (/** @type {string} */ term) => Math.log(1 + index.documentCount / (1 + count(term))) ** 2,
			// The FAQ is written in the words of those who ask.
			boostDocument: (/** @type {string} */ id) => id.startsWith("faq#") ? 1.5 : 1,
		})
	}
}

/** @param {Passage & {terms: string[]}} passage */
function result({id, page, heading, text, terms}) {
	const from = text.lastIndexOf(" ", text.toLowerCase().indexOf(terms[0]) - 60) + 1
	const link = Object.assign(document.createElement("a"), {href: id, textContent: heading === page ? page : `${page} › ${heading}`})
	const excerpt = Object.assign(document.createElement("p"), {textContent: `${from ? "…" : ""}${text.slice(from, from + 200)}…`})
	const item = document.createElement("li")
	item.append(link, excerpt)
	return item
}

/** @type {ReturnType<typeof loadSearch> | undefined} */
let loading

async function showResults() {
	found.hidden = !input.value.trim()
	article.hidden = !found.hidden
	try {
		const search = await (loading ??= loadSearch())
		const results = search(input.value).slice(0, resultsMax)
		title.textContent = results.length ? `Results for “${input.value}”` : `Nothing matches “${input.value}”`
		list.replaceChildren(...results.map(result))
	} catch {
		loading = undefined
		title.textContent = "The search could not be loaded. Is the server running?"
	}
}

/**
 * These headings of earlier releases have another name now, or were merged into another section. A heading that only
 * moved to another page needs no entry, unless a second heading has its name. If several pages had the heading, the key
 * begins with the page.
 * @type {Record<string, string>}
 */
const renamedHeadings = {
	"#a-change-on-a-half-closed-connection": "api-admin#during-a-restart",
	"#a-deploy-lock-in-ci": "ci-locks#ci-pipelines",
	"#a-rate-in-a-serverless-function": "api#consume",
	"#a-rate-limit-for-each-api-key": "web-routes#users-and-api-keys",
	"#a-retry-in-a-recovery-pause": "data-loss#recovering-from-data-loss",
	"#a-route-that-always-fails": "adaptive-limit#what-it-costs",
	"#a-semaphore-with-only-a-rate": "adaptive-limit#a-limit-that-adapts",
	"#a-waiting-room": "browser#a-waiting-room-for-visitors",
	"#after-a-loss-of-data": "budgets#changing-and-refilling-a-budget",
	"#alerts": "alerts#alerts-and-overload",
	"#an-answer-that-is-out-of-range": "policies#crashes-and-timeouts",
	"#an-editor-lock-in-a-web-page": "browser#one-editor-at-a-time",
	"#an-interrupted-acquire": "lease-details#renewing-a-lease-yourself",
	"#banning-a-caller-for-a-time": "budgets#how-long-a-backoff-lasts",
	"#calls-and-attempts": "retries#late-attempts",
	"#cancelling-from-another-connection": "retries#late-attempts",
	"#changes-of-a-policy": "history#audit-log",
	"#charging-a-budget-only-once": "rates#consume",
	"#checking-a-secret-code": "policies#bindings",
	"#commands-and-libraries": "upgrading#from-release-05-or-older",
	"#cron-jobs-ci-and-scripts": "scripts#cron-jobs-and-scripts",
	"#during-an-upgrade": "upgrading#rolling-back",
	"#error-messages": "troubleshooting#error-messages-and-warnings",
	"#evicting-only-the-oldest-holder": "queue#stopping-the-running-job-too",
	"#exclusive-keys": "retries#late-attempts",
	"#fewer-permits-for-an-hour": "stepping-in#raising-a-limit",
	"#freezing-a-template": "console#the-other-pages",
	"#from-nginx-caddy-traefik-or-envoy": "forward-auth#forward-auth-at-a-gateway",
	"#from-release-04": "upgrading#from-release-05-or-older",
	"#from-release-05": "upgrading#from-release-05-or-older",
	"#history": "history#history-and-audit-log",
	"#how-do-i-get-started": "./#where-to-go-next",
	"#if-all-old-sentinels-or-members-are-gone": "redis-sentinel#replacing-sentinels-or-cluster-members",
	"#if-you-forgot-old-names": "upgrading#from-release-05-or-older",
	"#installing-from-release-files": "./#a-library-from-release-files",
	"#keep-your-limits-in-a-file": "limits-in-git#yaml-import-and-export",
	"#keeping-and-changing-limits": "limits-in-git#keeping-limits-in-git",
	"#keeping-tokens-for-interactive-work": "tenants#interactive-work-first",
	"#leases-nodes-and-events": "console#the-other-pages",
	"#one-job-holds-one-waits": "tutorial#tutorial",
	"#pausing": "stepping-in#pausing-a-semaphore",
	"#react": "browser#react-and-vue",
	"#redis-failures-and-maintenance": "redis-failures#redis-failures",
	"#refusals-that-name-no-holder": "queue#who-holds-the-permit",
	"#repeating-a-conditional-creation": "api-admin#conditional-changes",
	"#requests-that-a-restart-does-not-delay": "api-admin#during-a-restart",
	"#rolling-out-a-policy": "console#the-other-pages",
	"#run": "run#permitd-run",
	"#seeing-what-is-in-force": "policies#bindings",
	"#servers": "upgrading#from-release-05-or-older",
	"#shares": "tenants#a-queue-for-each-tenant",
	"#short-calls-without-stay": "retries#keeping-your-place",
	"#signals-on-a-terminal": "run#stopping-a-job",
	"#the-api": "upgrading#from-release-05-or-older",
	"#the-pause-after-a-loss-of-data": "data-loss#data-loss-and-the-recovery-pause",
	"#the-pause-after-a-restore": "backups#the-recovery-pause-after-a-restore",
	"#tokens-outside-the-totals": "model-apis#what-a-call-pays",
	"#undoing-a-change-later": "stepping-in#raising-a-limit",
	"#unknown-parameters-of-a-get": "api#requests",
	"#vue": "browser#react-and-vue",
	"#ways-to-use-permitd": "./#where-to-go-next",
	"#webhooks-in-order-for-each-customer": "tenants#caps",
	"#when-a-job-or-permitd-fails": "run#stopping-a-job",
	"#when-modules-take-much-room": "policy-writing#replacing-a-policy",
	"#which-limits-were-nearly-full-yesterday": "trying-a-limit#finding-the-right-number-of-permits",
	"#while-permitd-is-unavailable": "adaptive-limit#a-limit-that-adapts",
	"#with-a-library": "adaptive-limit#a-limit-that-adapts",
	"#with-fair-turns-for-customers-too": "tenants#interactive-work-first",
	"adaptive-limit#rare-cases": "adaptive-limit#what-it-costs",
	"guarantees#a-request-that-was-given-up-harms-no-other": "guarantees#abandoned-requests-do-not-affect-others",
	"leases#giving-back-some-permits": "lease-details#giving-back-some-permits",
	"leases#rare-cases": "lease-details#rare-cases",
	"limits-in-git#a-very-large-file": "limits-in-git#declaring-a-file-at-the-start",
	"limits-in-git#pins-that-an-import-leaves-behind": "limits-in-git#changing-a-module-and-its-configuration-together",
	"limits-in-git#rare-cases": "limits-in-git#changing-a-module-and-its-configuration-together",
	"limits-in-git#removing-what-the-file-lacks": "limits-in-git#pruning",
	"limits-in-git#two-modules-that-do-not-fit-together": "limits-in-git#changing-a-module-and-its-configuration-together",
	"operating#docker": "docker#docker",
	"operating#rare-cases": "reverse-proxy#rare-cases",
	"rates#rare-cases": "budgets#rare-cases",
	"run#rare-cases": "run-details#rare-cases",
	"upgrading#changes-during-a-failover": "upgrading#what-behaves-differently",
	"upgrading#lists-of-policies-and-time-zones": "upgrading#rolling-back",
	"upgrading#load-balancers": "upgrading#what-behaves-differently",
	"upgrading#moves": "upgrading#what-behaves-differently",
	"upgrading#moves-and-prefixes": "upgrading#rolling-back",
	"upgrading#nginx-and-memory": "upgrading#what-behaves-differently",
	"upgrading#polling-with-stay": "upgrading#rolling-back",
	"upgrading#scripts-that-poll": "upgrading#what-behaves-differently",
	"upgrading#time-zones": "upgrading#what-behaves-differently",
}

// A link from an older release may name a heading that has moved to another page, or is gone. If the link's whole page is gone, the server
// has redirected it, and named the section that took the page in. Of several headings with one name, the first that this page links to wins.
async function followMovedHeading() {
	if (document.getElementById(decodeURIComponent(location.hash.slice(1)))) return
	const page = location.pathname.split("/").at(-1)
	const renamed = location.hash && (renamedHeadings[page + location.hash] ?? renamedHeadings[location.hash])
	if (renamed) return location.replace(renamed)
	const section = new URLSearchParams(location.search).get("section")
	const moved = location.hash ? (await fetchPassages()).filter(passage => passage.id.endsWith(location.hash)) : []
	const links = [...article.querySelectorAll("a")].map(link => link.getAttribute("href"))
	const cited = links.find(link => moved.some(passage => passage.id === link))
	if (moved.length === 1) location.replace(moved[0].id)
	else if (section) location.replace(`#${section}`)
	else if (cited) location.replace(cited)
}

input.addEventListener("input", showResults)
input.addEventListener("keydown", event => event.key === "Enter" && list.querySelector("a")?.click())
list.addEventListener("click", event => {
	if (!(event.target instanceof HTMLAnchorElement)) return
	input.value = "" // the result may be on this page, which is not loaded again
	showResults()
})
addEventListener("hashchange", followMovedHeading)
followMovedHeading()
