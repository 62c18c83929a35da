import {createRequire} from "node:module"

/** Loads a package that `make tools` has installed. */
export const requireTool = createRequire(new URL("../../../clients/.venv/", import.meta.url))
