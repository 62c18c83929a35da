import {bodyOf, closeClient, limiterOf, requireTool} from "./orders.mjs"

const app = requireTool("fastify")()

app.post("/limited", async ({body: order}, reply) => {
  await limiterOf(order).admit(order.user, {...order.call, response: reply})
  return bodyOf(order)
})

app.post("/close", async ({body: order}) => {
  await closeClient(order)
  return "ok"
})

await app.listen({port: Number(process.argv[2]), host: "127.0.0.1"})
