import {bodyOf, closeClient, limiterOf, remainingOf, requireTool, reset} from "./orders.mjs"

const app = requireTool("fastify")()

app.post("/limited", async ({body: order}, reply) => {
  for (const {user, call} of order.earlier ?? []) await limiterOf(order).admit(user, {...call, response: reply})
  return bodyOf(order, await limiterOf(order).admit(order.user, {...order.call, response: reply}))
})

app.post("/balances", ({body: order}) => remainingOf(order))
app.post("/reset", ({body: order}) => reset(order))

app.post("/close", async ({body: order}) => {
  await closeClient(order)
  return "ok"
})

await app.listen({port: Number(process.argv[2]), host: "127.0.0.1"})
