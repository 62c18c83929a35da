// This file has what the limiter needs of Node, Bun or Deno. All times in the limiter are milliseconds.

/** @type {(name: string) => any} It returns a module of Node. An import would need a second form for Jest. */
export const builtin = name => /** @type {any} */ (globalThis).process.getBuiltinModule(name)

// These keep running in real time, as the server does, when a test fakes the global ones.
const {setTimeout, setImmediate, setInterval, clearTimeout} = builtin("node:timers")
export const timers = {setTimeout, setImmediate, setInterval, clearTimeout}
export const performance = builtin("node:perf_hooks").performance

/** @type {(ms: number) => Promise<void>} */
export const sleep = ms => new Promise(resolve => setTimeout(resolve, ms))

/** @type {(ms: number) => Promise<void>} It does not keep the program alive. */
export const sleepInBackground = ms => builtin("node:timers/promises").setTimeout(ms, undefined, {ref: false})
