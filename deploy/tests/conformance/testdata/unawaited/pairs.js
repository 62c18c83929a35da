// Takes the only permit of gpu twice, waits for neither release, and exits.
import {Permitd} from "../../../../../web/static/permitd.js"

const permits = new Permitd()
for (let i = 0; i < 2; i++) {
  const lease = await permits.acquire("gpu", {limit: 1, wait: 0, ttl: "1h"})
  lease.release().catch(console.warn)
}
