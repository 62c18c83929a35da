// The search of the documentation. It runs in the browser, on the text that this server sends, so it needs no internet.

/** @typedef {{id: string, page: string, heading: string, text: string}} Passage The text below a heading. Its id is a link. */

const resultsMax = 20
/** These words say nothing about a question's topic. */
const fillers = new Set(`a an the i my me we our us you your he she it its they them their this that these those there
	am is are was were be been do does did don doesn isn won have has had can could should would will s t m ve
	how what when which if to of in into on at by as from for per with about than then and or but so up out
	any some something anything everything somebody someone just ever really still now instead sure everyone anyone
	use using way possible get gets got getting make want let`.split(/\s+/))
/**
 * Each key is a term of the manual. A query with one of the everyday words after it also searches for that term.
 * The manual says only "revoke" where readers type "kick", and no ranking can match a word that the text lacks.
 */
const everydayWords = {
	acquire: "grab obtain claim",
	authentication: "password login credentials",
	binding: "unbind",
	compared: "versus vs better alternative",
	console: "gui interface",
	crash: "die dies died dead killed",
	delete: "rid remove purge",
	environment: "staging prod",
	fairness: "hog monopolize greedy starve",
	go: "golang",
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
const menu = /** @type {HTMLDetailsElement} */ (document.querySelector("#menu"))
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
	if (found.hidden) return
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

/** articleScroll is how far the page was scrolled before the results replaced it. */
let articleScroll = 0

input.addEventListener("input", () => {
	const showedArticle = found.hidden
	if (showedArticle) articleScroll = scrollY
	showResults()
	if (!found.hidden || !showedArticle) scrollTo(0, found.hidden ? articleScroll : 0)
	if (!found.hidden) menu.open = false // On a phone, the open menu would push the results below the screen.
	history.replaceState({query: input.value}, "")
})

/** restoreQuery shows the query that was typed at this entry of the browser's history. */
function restoreQuery() {
	input.value = history.state?.query ?? ""
	showResults()
}

addEventListener("popstate", restoreQuery)
addEventListener("pageshow", () => history.state && restoreQuery())
input.addEventListener("keydown", event => event.key === "Enter" && list.querySelector("a")?.click())
// A result or a link of the menu may lead to this page, which is not loaded again.
for (const links of [list, menu]) links.addEventListener("click", event => {
	if (!(event.target instanceof HTMLAnchorElement)) return
	if (event.target.href === location.href) history.replaceState(null, "") // This entry stays the current one.
	input.value = ""
	showResults()
})
