// This file checks what a program passes to a limiter, so that no mistake lifts a limit unnoticed.

import {milliseconds} from "../permitd.js"

/** @import * as api from "../limiter.js" */

/** @typedef {Record<string, number>} Amounts They go by the name of the cost, which need not be that of a budget. */

const callOptions = ["rate", "cost", "attributes", "priority", "holder", "wait"]

/**
 * Throws a TypeError for an option that would not limit as its author expects.
 * @template {api.CallOptions} Options
 * @param {Options} options
 * @param {string} taker names the function in errors.
 * @param {string[]} further are the names that it takes beside callOptions.
 * @returns {Options} a copy with wait in milliseconds. It has no undefined fields, which would hide a default.
 */
export function checkedOptions(options, taker, further = []) {
  // A plain object may come from another realm, as under Jest, so its prototype cannot be compared with ours.
  const isPlain = Object(options) === options && !Object.getPrototypeOf(Object.getPrototypeOf(options) ?? options)
  if (!isPlain) throw new TypeError(`${taker} takes options such as {rate: "100/m"}`)
  if ("limit" in options) {
    const advice = `use rate: "100/m" for requests over time, or concurrency: 2 for requests at once`
    throw new TypeError(`${taker} takes no limit: ${advice}`)
  }
  if ("rate" in options && (typeof options.rate !== "string" || !options.rate)) {
    throw new TypeError(`rate must be a string such as "100/m"`)
  }
  /** @type {any} */
  const copy = {}
  for (const [name, value] of Object.entries(options)) {
    if (!callOptions.includes(name) && !further.includes(name)) {
      throw new TypeError(`${taker} takes no ${name}, only ${[...callOptions, ...further].join(", ")}`)
    }
    if (value !== undefined) copy[name] = name === "wait" ? checkedDuration(name, value) : value
  }
  return copy
}

/**
 * @param {string} option
 * @param {any} duration
 * @returns {number} the duration in milliseconds, which are not negative
 */
export function checkedDuration(option, duration) {
  try {
    if (milliseconds(duration) >= 0) return milliseconds(duration)
  } catch { /* The error below names the option. */ }
  throw new TypeError(`${option} must be a duration such as "5s", or a number of milliseconds`)
}

/**
 * @param {any} amounts is a number of requests, or has amounts by budget.
 * @returns {Amounts | undefined}
 */
export function amountsOf(amounts) {
  // A caller may have chosen the number, so one that is too large to send becomes one that no burst covers.
  if (typeof amounts === "number") return {requests: Math.min(amounts, Number.MAX_SAFE_INTEGER)}
  return amounts?.[Symbol.toStringTag] === "Map" ? Object.fromEntries(amounts) : amounts
}

/**
 * @param {unknown} used is a cost that permitd will see only at the release.
 * @returns {Amounts}
 */
export function checkedUsage(used) {
  const amounts = amountsOf(used) ?? {}
  const values = Object.values(amounts)
  if (values.length === 0 || !values.every(amount => Number.isSafeInteger(amount) && amount >= 0)) {
    throw new TypeError("a cost must be a whole number from 0, or such numbers by budget, as in {tokens: 9000}")
  }
  return amounts
}
