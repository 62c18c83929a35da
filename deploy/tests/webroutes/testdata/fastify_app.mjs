import {admitEach, bodyOf, closeClient, meetingsOf, remainingOf, reset} from "./orders.mjs"
import {requireTool} from "./tools.mjs"

const app = requireTool("fastify")()

app.post("/limited", async ({body: order}, reply) => bodyOf(order, await admitEach(order, meetingsOf(order), reply)))

app.post("/balances", ({body: order}) => remainingOf(order))
app.post("/reset", ({body: order}) => reset(order))

app.post("/close", async ({body: order}) => {
  await closeClient(order)
  return "ok"
})

await app.listen({port: Number(process.argv[2]), host: "127.0.0.1"})
