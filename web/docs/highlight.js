// Colours the blocks of code with highlight.js. A page loads only the grammars that it needs. Transcripts stay plain.
// Highlighting on the server would add a Go dependency, while highlight.js adds only 50 KB to the binary.
// The colours are in style.css, so they follow the console's themes.

/** @type {Record<string, string[] | undefined>} The grammars that each language of the Markdown needs. */
const grammars = {
  sh: ["bash"], bash: ["bash"], go: ["go"], java: ["java"], js: ["javascript"], python: ["python"], rust: ["rust"],
  html: ["xml", "javascript"], xml: ["xml"], yaml: ["yaml"], ini: ["ini"], toml: ["ini"], nginx: ["nginx"],
}

/** @param {string} part */
const load = async part => (await import(`../vendor/highlight-${part}.js`)).default

/** @param {Element} code */
async function highlight(code) {
  const names = grammars[code.className.replace("language-", "")]
  if (!names) return
  const [library, ...loaded] = await Promise.all(["core", ...names].map(load))
  names.forEach((name, i) => library.getLanguage(name) ?? library.registerLanguage(name, loaded[i]))
  library.highlightElement(code)
}

document.querySelectorAll("article pre code").forEach(highlight)
