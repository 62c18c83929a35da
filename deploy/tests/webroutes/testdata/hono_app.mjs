import {responseTo} from "./orders.mjs"
import {requireTool} from "./tools.mjs"

const {Hono} = requireTool("hono")
const app = new Hono().post("/:route", c => responseTo(c.req.param("route"), c.req.raw))

requireTool("@hono/node-server").serve({fetch: app.fetch, port: Number(process.argv[2]), hostname: "127.0.0.1"})
