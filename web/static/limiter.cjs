// The limiter for loaders that cannot require an ES module, such as Jest's. Its only import is the client, so it
// becomes a script as permitd.js does in permitd.cjs.
const filename = require.resolve("./limiter.js")
const script = require("node:fs").readFileSync(filename, "utf8")
  .replace(/^import (\{.*\}) from "\.\/permitd\.js"/m, "const $1 = client")
  .replace(/^export /gm, "")
const load = new Function("client", `"use strict"; ${script}\nreturn {Limiter, Refused}\n//# sourceURL=${filename}`)
module.exports = load(require("./permitd.cjs"))
