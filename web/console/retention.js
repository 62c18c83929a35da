// Which stored versions of a policy an activation deletes. The server has this rule in policies/retention.go.
// The dialog must name them beforehand, and a list for each inactive version in the API would grow with the square of their
// number, in every answer. A page test compares the dialog with what the server deletes.

/** @typedef {import("./rollout.js").Policy} Policy */
/** @typedef {import("./rollout.js").Version} Version */

/** versionsKept counts the active version, and the pinned ones. */
const versionsKept = 5

/** Versions from before the replaced one stay only while all modules together fit into olderVersionsBytesMax. */
const olderVersionsBytesMax = 32 << 20

/** @type {(version: Version) => number} */
const uploadTime = version => Date.parse(version.at)

/** @type {(versions: Version[]) => number} */
const sizeOf = versions => versions.reduce((total, version) => total + version.size, 0)

/**
 * Returns the versions of policy that the server deletes when it activates version. Going back deletes none.
 * @param {Policy} policy
 * @param {Version} version
 * @param {Policy[]} policies all that share the room for modules, including policy
 */
export function deletedByActivating(policy, version, policies) {
  const [active, ...others] = policy.versions
  if (uploadTime(version) <= uploadTime(active)) return []
  const skipped = others.filter(v => uploadTime(v) > uploadTime(active) && uploadTime(v) < uploadTime(version))
  const earlier = others.filter(v => uploadTime(v) < uploadTime(active))
  const candidates = [...skipped.toSorted((a, b) => uploadTime(b) - uploadTime(a)), ...earlier]
  const isPinned = (/** @type {Version} */ v) =>
    policy.used_by.some(user => user.version && v.sha256.startsWith(user.version))
  let size = sizeOf(policies.flatMap(p => p.versions)) - sizeOf(candidates.filter(v => !isPinned(v)))
  const kept = [version, active]
  for (const candidate of candidates) {
    if (isPinned(candidate)) {
      kept.push(candidate)
    } else if (kept.length < versionsKept && size + candidate.size <= olderVersionsBytesMax) {
      kept.push(candidate)
      size += candidate.size
    }
  }
  return candidates.filter(v => !kept.includes(v))
}
