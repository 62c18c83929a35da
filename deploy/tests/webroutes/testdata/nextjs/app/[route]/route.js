// .ci/release-check.sh puts a copy of orders.mjs into the application, which imports the library as a package.
import {responseTo} from "../../orders.mjs"

export async function POST(request, {params}) {
  return responseTo((await params).route, request)
}
