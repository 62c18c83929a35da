// An Express route with a rate for each user. LIMITER_URL is permitd's URL, or a redis:// URL for express-rate-limit.
// The argument is the port. This is CommonJS, because only require() follows NODE_PATH to the installed packages.
const express = require("express")

const url = process.env.LIMITER_URL
const isTight = "ONE_AN_HOUR" in process.env
const userOf = req => req.headers["x-user"]

async function withPermitd() {
  const {Permitd} = await import("../../../../web/static/permitd.js")
  const {Limiter} = await import("../../../../web/static/limiter.js")
  return new Limiter(new Permitd(url), "search", {rate: isTight ? "1/h" : "1000000/m"}).middleware(userOf)
}

async function withExpressRateLimit() {
  const {rateLimit} = require("express-rate-limit")
  const {RedisStore} = require("rate-limit-redis")
  const redis = await require("redis").createClient({url}).connect()
  return rateLimit({
    windowMs: isTight ? 3_600_000 : 60_000,
    limit: isTight ? 1 : 1_000_000,
    keyGenerator: userOf,
    // Like permitd, it then sends RateLimit and RateLimit-Policy.
    standardHeaders: "draft-8",
    legacyHeaders: false,
    store: new RedisStore({sendCommand: (...command) => redis.sendCommand(command)}),
  })
}

async function main() {
  const limit = await (url.startsWith("redis:") ? withExpressRateLimit() : withPermitd())
  const app = express().get("/search", limit, (req, res) => res.send("ok"))
  // The connections are idle during the other side's turns.
  app.listen(Number(process.argv[2]), "127.0.0.1").keepAliveTimeout = 600_000
}

main()
