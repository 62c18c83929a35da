// This file keeps the account of a request's lease.
//
// A request can meet one limiter twice, as on a router and again on one of its routes. It would then wait for its own
// permit even if it only wanted to pay, since a consume needs a free permit too. So the lease takes the further cost.
// Say the lease has paid 1, and a later admit costs 800. If the user has 800 left, the release reports 801 as used.

/** @import {Balance, Lease} from "../permitd.js" */

/** @typedef {Record<string, number>} Amounts */

/** @type {(budget: string, budgets: Record<string, Balance>) => string} It names the cost that a budget counts. */
export const costNameOf = (budget, budgets) => budgets[budget]?.counts ?? budget

/** @type {(cost: Amounts | undefined, name: string) => number} A budget that a request does not name costs 1. */
export const amountIn = (cost, name) => cost?.[name] ?? 1

/** Hold is what one request holds of one semaphore. */
export class Hold {
  #paid
  /** @type {Amounts} It has what the release is to charge beyond #paid. A refund is negative. */
  #owed = {}
  #onEnd

  /**
   * @param {{semaphore: string, rate?: string, cost: Amounts}} charge is what the request has paid for the lease.
   * @param {Lease | undefined} lease is undefined if the request has passed in an outage.
   * @param {() => void} [onEnd]
   */
  constructor({semaphore, rate, cost}, lease, onEnd) {
    this.semaphore = semaphore
    this.rate = rate
    this.lease = lease
    this.#paid = {...cost}
    this.#onEnd = onEnd
  }

  /**
   * Has the release charge more of a cost, or less if the amount is negative.
   * @param {string} name
   * @param {number} amount
   */
  owe(name, amount) {
    const owed = (this.#owed[name] ?? 0) + amount
    this.lease?.settle({[name]: Math.min(Math.max(0, (this.#paid[name] ?? 0) + owed), Number.MAX_SAFE_INTEGER)})
    this.#owed[name] = owed
  }

  /**
   * @param {Record<string, Balance>} budgets are permitd's, which does not know what the request owes.
   * @param {Amounts} cost
   * @returns {Record<string, Balance>} the budgets without what is owed, and without that cost
   */
  budgetsAfter(budgets, cost) {
    return Object.fromEntries(Object.entries(budgets).map(([budget, balance]) => {
      const name = costNameOf(budget, budgets)
      return [budget, {...balance, remaining: balance.remaining - (this.#owed[name] ?? 0) - (cost[name] ?? 0)}]
    }))
  }

  end() {
    this.#onEnd?.()
    if (!this.lease) return
    // Nobody is left to hear of a failed release, and the lease then ends with its TTL.
    Reflect.apply(this.lease.release, this.lease, [Symbol.for("permitd.byLimiter")]).catch(() => {})
  }
}
