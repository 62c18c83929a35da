// This file turns a user into the name of a semaphore. All libraries must agree on that name, so they share the table
// in deploy/tests/webroutes/names_test.go.

import {builtin} from "./runtime.js"

const {Buffer} = builtin("node:buffer")

const semaphoreBytesMax = 200
const hashLength = 16
// A limiter's name leaves room for a slash, a tilde and a hash.
const limiterBytesMax = semaphoreBytesMax - hashLength - 2
// The server refuses these characters in a name.
const unprintable = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\p{Cs}]/gu
// An id that ends like a shortened name is shortened too, or it could share another user's limit.
const endsInHash = /~[\da-f]{16}$/
// Most ids and all IPv4 addresses match this, and need no change.
const plain = /^[\w.@+-]+$/

const octet = /(?:25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)/.source
const hostAndPort = new RegExp(String.raw`^(?:(${octet}(?:\.${octet}){3})|\[(.+)\]):(\d{1,5})$`)

/** @param {string} name is that of a limiter. It must leave room for each user. */
export function checkName(name) {
  if (Buffer.byteLength(name) > limiterBytesMax || name.search(unprintable) >= 0) {
    throw new RangeError(`the name of a limiter must be printable, and have at most ${limiterBytesMax} bytes`)
  }
}

/**
 * Returns a valid name for any user. Different ids get different names. But an address loses its port, and one
 * subscriber's IPv6 /64 network is one user.
 * @param {string} limiter
 * @param {unknown} user
 * @returns {string}
 */
export function semaphoreOf(limiter, user) {
  const isID = typeof user === "string" ? user !== "" : typeof user === "bigint" || Number.isFinite(user)
  if (!isID) {
    const given = Object(user) === user ? "an object" : String(user) || '""'
    throw new TypeError(`a limiter takes a user's id, not ${given}; for anonymous callers, pass their address`)
  }
  const id = String(user)
  // A character of the limiter's name takes at most three bytes.
  if (3 * limiter.length + id.length < semaphoreBytesMax && plain.test(id)) return `${limiter}/${id}`

  const host = withoutPort(id)
  const text = networkOf(host) ?? escaped(host)
  const name = `${limiter}/${text}`
  const fits = Buffer.byteLength(name) <= semaphoreBytesMax && text.search(unprintable) < 0
  return fits && !endsInHash.test(text) ? name : `${limiter}/${shortened(text, Buffer.byteLength(limiter))}`
}

/** @type {(id: string) => string} A lone surrogate has no form in UTF-8, so all of them would look alike. */
const escaped = id => id.replaceAll("%", "%25").replaceAll("/", "%2F")
  .replace(/\p{Cs}/gu, surrogate => `%u${surrogate.charCodeAt(0).toString(16).toUpperCase()}`)

/**
 * @param {string} text
 * @param {number} limiterBytes is the length of the limiter's name.
 * @returns {string} as much of the text as fits, and a hash of all of it
 */
function shortened(text, limiterBytes) {
  const bytes = Buffer.from(text)
  const hash = builtin("node:crypto").createHash("sha256").update(bytes).digest("hex").slice(0, hashLength)
  const room = limiterBytesMax - limiterBytes
  // As a stream, the decoder drops half a character at the end.
  const start = new TextDecoder("utf-8", {ignoreBOM: true}).decode(bytes.subarray(0, room), {stream: true})
  return `${start.replace(unprintable, "")}~${hash}`
}

/**
 * @param {string} id
 * @returns {string} the address of 192.0.2.7:443 or [2001:db8::1]:443, and any other id unchanged
 */
function withoutPort(id) {
  const [, ipv4, ipv6, port] = hostAndPort.exec(id) ?? []
  if (!port || Number(port) > 65535) return id
  return ipv4 ?? (groupsOf(ipv6) ? ipv6 : id)
}

/**
 * @param {string} text
 * @returns {string | undefined} the /64 network of a subscriber's IPv6 address, or the IPv4 address that an IPv6
 *   address maps. For any other text it is undefined.
 */
function networkOf(text) {
  const groups = groupsOf(text)
  if (!groups) return undefined
  if (groups.slice(0, 6).join(":") === "0:0:0:0:0:ffff") {
    return groups.slice(6).map(group => parseInt(group, 16)).flatMap(pair => [pair >> 8, pair & 0xff]).join(".")
  }
  // These are ids such as 7::42, hosts of a local link, and the addresses that NAT64 gives to the whole IPv4 internet.
  if (parseInt(groups[0], 16) < 0x2000 || groups.slice(1, 4).join(":") === "0:0:0") return undefined
  return `${canonicalIPv6(`${groups.slice(0, 4).join(":")}::`)}/64`
}

/**
 * @param {string} text
 * @returns {string[] | undefined} the eight groups of an IPv6 address, which may have a zone
 */
function groupsOf(text) {
  const address = /^([\da-f.]*:[\da-f.:]+)(%[^%/]+)?$/i.exec(text)?.[1]
  if (!address || !URL.canParse(`http://[${address}]`)) return undefined
  const [head, tail = []] = canonicalIPv6(address).split("::").map(part => part.split(":").filter(Boolean))
  return [...head, ...Array(8 - head.length - tail.length).fill("0"), ...tail]
}

/** @type {(address: string) => string} */
const canonicalIPv6 = address => new URL(`http://[${address}]`).host.slice(1, -1)
