// Starts Swagger UI on the API of the server that sent this page. Its validator is off, because that would call another host.

/** @type {(options: object) => void} */
const swaggerUI = Reflect.get(window, "SwaggerUIBundle")

const tags = ["leases", "semaphores", "policies", "tokens", "cluster", "health", "fleetlock", "about"]
const first = ["post /v1/semaphores/{name}/acquire", "post /v1/renew", "post /v1/release", "post /v1/semaphores/{name}/consume", "put /v1/semaphores/{name}"]
const endless = /\/(hold|ws)$/ // Swagger UI shows an answer only when it has ended

const dark = matchMedia("(prefers-color-scheme: dark)")
const followTheme = () => document.documentElement.classList.toggle("dark-mode", dark.matches)
dark.addEventListener("change", followTheme)
followTheme()

const spec = await (await fetch("../openapi.json")).json()
spec.servers = [{url: new URL("..", location.href).href.replace(/\/$/, "")}]
spec.tags = tags.map((name) => ({name}))
for (const operation of Object.values(spec.paths).flatMap(Object.values)) {
	// Only one type of body is offered, because Swagger UI would fill a form with invented values instead of the example.
	const content = operation.requestBody?.content ?? {}
	delete content["*/*"]
	delete content[content["application/wasm"] ? "application/json" : "application/x-www-form-urlencoded"]
	for (const [status, response] of Object.entries(operation.responses)) {
		if (Number(status) >= 400) delete response.content // all errors have the same fields, which "default" shows once
	}
}

/** @param {Map<string, string>} route */
const rank = (route) => first.indexOf(`${route.get("method")} ${route.get("path")}`) + 1 || first.length + 1

let lease = "LEASE" // the latest grant's lease string, which replaces this word in the examples

/**
 * layoutOf replaces Swagger UI's layout, which would give the page a second title and a second main element.
 * @type {(system: any) => () => unknown}
 */
const layoutOf = (system) => () => {
	const {React: {createElement: element}, getComponent, specSelectors} = system.getSystem()
	if (!specSelectors.specStr()) return null
	const part = (/** @type {string} */ name) => element(getComponent(name, true))
	return element("div", {className: "swagger-ui"},
		part("SvgAssets"),
		part("errors"),
		element("h2", null, "Routes"),
		element("div", {className: "access"}, part("ServersContainer"), part("AuthorizeBtnContainer")),
		part("operations"),
		part("Models"))
}

/** Swagger UI's markup lacks these attributes, which screen readers and keyboards need. */
const missingAttributes = [
	["#servers", "aria-label", "Server"],
	["textarea, [type=file]", "aria-label", "Request body"],
	[".parameters select", "aria-label", "Value of the parameter"],
	[".model-box-control:has(> .model-toggle:first-child)", "aria-label", "Details"],
	[".close-modal", "aria-label", "Close"],
	[".modal-btn.authorize", "aria-label", "Authorize"],
	[".responses-table", "role", "table"],
	["pre.microlight", "tabindex", "0"],
]
const root = /** @type {HTMLElement} */ (document.getElementById("swagger"))
new MutationObserver(() => {
	for (const [selector, name, value] of missingAttributes) {
		for (const element of root.querySelectorAll(selector)) element.setAttribute(name, value)
	}
}).observe(root, {childList: true, subtree: true})

swaggerUI({
	spec,
	dom_id: "#swagger",
	layout: "Layout",
	syntaxHighlight: {theme: "obsidian"}, // The default theme has too little contrast.
	validatorUrl: null,
	defaultModelsExpandDepth: 0,
	defaultModelExpandDepth: 2,
	operationsSorter: (/** @type {any} */ a, /** @type {any} */ b) => rank(a) - rank(b),
	plugins: [
		(/** @type {unknown} */ system) => ({components: {Layout: layoutOf(system)}}),
		{statePlugins: {spec: {selectors: {allowTryItOutFor: (/** @type {unknown} */ _, /** @type {string} */ path) => !endless.test(path)}}}},
	],
	requestInterceptor: (/** @type {{body?: unknown}} */ request) => {
		if (typeof request.body === "string") request.body = request.body.replace('"LEASE"', JSON.stringify(lease))
		return request
	},
	responseInterceptor: (/** @type {{body?: {lease?: string}}} */ response) => {
		lease = response.body?.lease ?? lease
		return response
	},
})

export {} // a module may await at its top level
