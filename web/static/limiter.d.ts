import type {Duration, Lease, Permitd, Request} from "./permitd.js"

/** A user's id or address. All addresses of one IPv6 /64 network are one user. */
export type User = string | number | bigint

/** The options that one call may override. They mean what they do in acquire, except for the default of wait. */
export type CallOptions = Pick<Request, "rate" | "cost" | "attributes" | "priority" | "holder" | "wait">

export interface LimiterOptions extends CallOptions {
  /** How many requests of one user may run at once. With it, a request waits 100 ms by default, and otherwise not. */
  concurrency?: number
  /**
   * While permitd is unavailable, a rate lets all requests pass, and each process keeps each user's concurrency by
   * itself. Default: false, so that those requests get 503.
   */
  failOpen?: boolean
  /** permitd counts as unavailable once no server has answered for so long. Default: 5s. */
  unavailableAfter?: Duration
}

/** The result of admit. */
export interface Admission {
  /** RateLimit and RateLimit-Policy, if the user has a rate. */
  headers: Record<string, string>
  /** The lease, if the limiter has concurrency and permitd is available. The limiter releases it. */
  lease?: Lease
}

/** A limiter does not admit a request. Express and Fastify answer with this status and these headers. */
export class Refused extends Error {
  constructor(status: number, headers?: Record<string, string>)
  /** 429 for a limit, 503 while permitd is unavailable, or the status of a policy's denial. */
  status: number
  /** RateLimit and RateLimit-Policy, and Retry-After if waiting can help. */
  headers: Record<string, string>
}

/** Limits each user's requests over time (rate), and how many of them run at once (concurrency). */
export class Limiter {
  /**
   * Each user gets the semaphore name/user. The name has at most 182 bytes. The constructor throws for an unknown or
   * invalid option, and if the client has a limiter with the same name and other options.
   */
  constructor(client: Permitd, name: string, options?: LimiterOptions)
  /**
   * Returns a middleware for Express. It answers a refusal itself, and puts the Admission into req.permitd. If userOf
   * returns no user, the request fails with an error.
   */
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- This package does not depend on Express's types.
  middleware<Req = any, Res = any>(
    userOf: (req: Req, res: Res) => User | undefined | Promise<User | undefined>,
    options?: CallOptions,
  ): (req: Req, res: Res, next: (error?: unknown) => void) => void
  /**
   * Lets a request of this user go on, or fails with Refused. Any other error is a mistake, such as a wrong token.
   *
   * The option response is Node's response or Fastify's reply, and gets the headers. A limiter with concurrency needs
   * it, because the permit lasts until the response has ended. A lost lease cuts the response off.
   */
  admit(user: User, options?: CallOptions & {response?: object}): Promise<Admission>
}
