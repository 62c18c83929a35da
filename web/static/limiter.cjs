// The limiter for loaders that cannot require an ES module, such as Jest's. Each of its files becomes a script, as
// permitd.js does in permitd.cjs. That works only for imports and exports in the simple forms that they use.
const {readFileSync} = require("node:fs")
const {dirname, join} = require("node:path")

const loaded = {[join(__dirname, "permitd.js")]: require("./permitd.cjs")}

function load(filename) {
  if (loaded[filename]) return loaded[filename]
  const source = readFileSync(filename, "utf8")
  const names = Array.from(source.matchAll(/^export (?:\{|\w+ )(\w+)/gm), match => match[1])
  const script = source.replace(/^import (\{[^}]*\}) from (".*")/gm, "const $1 = load($2)").replace(/^export /gm, "")
  const run = new Function("load", `"use strict"; ${script}\nreturn {${names}}\n//# sourceURL=${filename}`)
  return loaded[filename] = run(path => load(join(dirname(filename), path)))
}

module.exports = load(join(__dirname, "limiter.js"))
