"""Does what the tests say with the Python client, and tells what comes of it. With the argument "threads" it does so without asyncio.
deploy/clients/README.md has the protocol."""

import asyncio
import contextlib
import json
import os
import ssl
import sys
import threading
import traceback
from collections.abc import Coroutine

import permitd

clients = {}  # by name: the client, or why there is none
asked = {}  # by name: the job


def tell(name, what, **fields):
    os.write(1, json.dumps({"as": name, "is": what, **fields}).encode() + b"\n")


def describe(error):
    return "".join(traceback.format_exception(error, limit=0))


def budgets(of):
    return {name: {"remaining": balance.remaining} for name, balance in getattr(of, "budgets", {}).items()}


def held_by(error: BaseException) -> dict[str, object] | None:
    lease = getattr(error, "held_by", None)
    if lease is None:
        return None
    return {"id": lease.id, "holder": lease.holder, "principal": lease.principal, "age_ms": round(lease.age * 1000),
            "uncollected": lease.uncollected}


async def withhold(call: Coroutine) -> None:
    """Starts a call, and resumes it only to cancel it, like a task that is cancelled just before its turn."""
    call.send(None)
    try:
        await asyncio.Future()
    except asyncio.CancelledError as error:
        call.throw(error)


class Job:
    """An acquire, and the work under its lease."""

    def __init__(self, order):
        self.order, self.name, self.linger = order, order["as"], order.get("linger")
        self.end = threading.Event()
        self.releases_plainly = False
        asked[self.name] = self

    def call(self):
        client = clients[self.order["client"]]
        if isinstance(client, Exception):
            raise client
        if "any_of" in self.order:
            return client.acquire_any(self.order["any_of"], on_waiting=self.waiting, **self.order.get("request", {}))
        return getattr(client, self.order["do"])(self.order["semaphore"], on_waiting=self.waiting, **self.order.get("request", {}))

    def waiting(self, w):
        if w.error:
            tell(self.name, "unreachable", detail=describe(w.error))
        else:
            tell(self.name, "waiting", ahead=w.ahead, ahead_total=w.ahead_total, cause=w.cause, budget=w.budget)

    def granted(self, lease):
        self.lease = lease
        self.write()
        tell(self.name, "granted", id=lease.id, slots=lease.slots, fence=lease.fence, slot_names=lease.slot_names, cost=lease.cost,
             budgets=budgets(lease), over_limit=lease.over_limit, semaphore=lease.semaphore)

    def consumed(self, result):
        tell(self.name, "consumed", cost=result.cost, budgets=budgets(result), over_limit=result.over_limit)

    def write(self):
        if "work" in self.order and (self.linger or self.lease.validity()):
            with open(self.order["work"], "a") as file:
                file.write(f"{self.lease.slots[0]} {self.lease.fence}\n")

    def failed(self, error):
        if isinstance(error, permitd.LostError):
            tell(self.name, "lost", reason=error.reason, detail=error.detail)
        elif isinstance(error, TimeoutError):
            tell(self.name, "unconfirmed")
        else:
            kind = getattr(error, "kind", "unavailable" if isinstance(error, ConnectionError) else type(error).__name__)
            tell(self.name, "failed", kind=kind, unavailable=isinstance(error, ConnectionError), detail=describe(error), budgets=budgets(error),
                 held_by=held_by(error), fields={"status": getattr(error, "status", 0), **getattr(error, "fields", {})})

    def in_thread(self):
        try:
            if self.order["do"] == "consume":
                return self.consumed(self.call())
            with self.call() as lease:
                self.granted(lease)
                try:
                    while not self.end.wait(0.02):
                        lease.check()
                        self.write()
                finally:
                    if self.linger and lease.lost:
                        tell(self.name, "stopping")
                        while not self.end.wait(0.02):
                            self.write()
                if self.releases_plainly:
                    lease.release()
            tell(self.name, "released")
        except Exception as error:
            self.failed(error)

    async def in_task(self):
        async def work():
            while not self.end.is_set():
                self.write()
                await asyncio.sleep(0.02)

        try:
            if self.order["do"] == "consume":
                return self.consumed(await self.call())
            if self.order.get("withhold"):
                await withhold(self.call())
            async with self.call() as lease:
                self.granted(lease)
                try:
                    await work()
                finally:
                    if self.linger and lease.lost:
                        tell(self.name, "stopping")
                        await work()
                if self.releases_plainly:
                    await lease.release()
            tell(self.name, "released")
        except (Exception, asyncio.CancelledError) as error:
            self.failed(error)


class Probe(Job):
    """One call that has an odd value in one field. It gives back what it is granted."""

    def __init__(self, order: dict) -> None:
        super().__init__(order)
        probe = order["probe"]
        self.client, self.verb, self.field = clients[order["client"]], probe["call"], probe["field"]
        self.odd = json.loads(probe["number"]) if "number" in probe else probe["value"]
        self.semaphore = self.odd if self.field == "semaphore" else order["semaphore"]

    def options(self) -> dict:
        odd = self.odd
        key = str(odd) if isinstance(odd, list | dict) else odd
        return {
            "semaphore": {}, "path": {},
            "attribute_name": {"attributes": {key: "x"}}, "attribute": {"attributes": {"tenant": odd}},
            "also_name": {"also": {key: 1}}, "also": {"also": {"other": odd}},
            "cost_name": {"cost": {key: 1}}, "cost": {"cost": {"tokens": odd}},
            "used_name": {key: 1}, "used": {"tokens": odd},
            "header_name": {"headers": {key: "x"}}, "header": {"headers": {"Access-Id": odd}},
        }.get(self.field, {self.field: odd})

    def call(self) -> object:
        return self.client.acquire(self.semaphore, **(self.options() if self.verb == "acquire" else {}))

    def granted(self, lease: permitd.Lease | permitd.AsyncLease) -> None:
        if self.field == "backoff":
            lease.backoff(self.odd)
        elif self.verb == "release":
            lease.settle(**self.options())

    def new_client(self) -> permitd.Client | permitd.AsyncClient:
        path = f"/{self.odd}" if self.field == "path" else ""
        return type(self.client)(self.order["url"] + path, **self.options())

    def in_thread(self) -> None:
        try:
            if self.verb == "connect":
                with self.new_client() as client:
                    client.consume(self.semaphore)
            elif self.verb == "consume":
                self.client.consume(self.semaphore, **self.options())
            else:
                with self.call() as lease:
                    self.granted(lease)
            tell(self.name, "succeeded")
        except Exception as error:
            self.failed(error)

    async def in_task(self) -> None:
        try:
            if self.verb == "connect":
                async with self.new_client() as client:
                    await client.consume(self.semaphore)
            elif self.verb == "consume":
                await self.client.consume(self.semaphore, **self.options())
            else:
                async with self.call() as lease:
                    self.granted(lease)
            tell(self.name, "succeeded")
        except Exception as error:
            self.failed(error)


async def nest(client):
    with contextlib.suppress(TimeoutError):  # of a release on a slow machine
        async with client.acquire("jobs", limit=10), client.acquire("db", limit=10):
            pass


def obey(order, kind):
    """Follows the orders that are the same with and without asyncio."""
    match order["do"]:
        case "connect":
            tls = ssl.create_default_context(cafile=order["ca"]) if "ca" in order else None
            try:
                clients[order["client"]] = kind(order.get("url"), token=order.get("token"), ssl=tls, headers=order.get("headers"))
            except ValueError as error:
                clients[order["client"]] = error
        case "settle":
            if "used" in order:
                asked[order["as"]].lease.settle(**order["used"])
            if "backoff" in order:
                asked[order["as"]].lease.backoff(order["backoff"])
        case "try_settle":
            try:
                obey(order | {"do": "settle"}, kind)
                tell(order["as"], "succeeded")
            except RuntimeError as error:
                tell(order["as"], "failed", detail=str(error))
        case "fail":
            asked[order["as"]].lease.mark_unfinished()
            asked[order["as"]].end.set()
        case "finish" | "release_plainly":
            if order["do"] == "finish":
                asked[order["as"]].lease.mark_finished()
            asked[order["as"]].releases_plainly = True
            asked[order["as"]].end.set()
        case "release":
            asked[order["as"]].end.set()


def forget_all():
    """Ends all work, and returns the clients that must be closed."""
    for job in asked.values():
        job.end.set()
    valid = [client for client in clients.values() if not isinstance(client, Exception)]
    asked.clear()
    clients.clear()
    return valid


def with_threads():
    for order in map(json.loads, sys.stdin):
        match order["do"]:
            case "acquire" | "consume":
                threading.Thread(target=Job(order).in_thread, daemon=True).start()
            case "probe":
                threading.Thread(target=Probe(order).in_thread, daemon=True).start()
            case "close":
                clients[order["client"]].close()
                tell(order["as"], "closed")
            case "reset":
                for client in forget_all():
                    client.close()
                tell(order["as"], "closed")
            case _:
                obey(order, permitd.Client)


async def with_tasks():
    tasks = {}
    while line := await asyncio.to_thread(sys.stdin.readline):
        order = json.loads(line)
        match order["do"]:
            case "acquire" | "consume":
                tasks[order["as"]] = asyncio.create_task(Job(order).in_task())
            case "probe":
                tasks[order["as"]] = asyncio.create_task(Probe(order).in_task())
            case "nest":
                await asyncio.gather(*(nest(clients[order["client"]]) for _ in range(order["count"])))
                tell(order["as"], "released")
            case "cancel":
                tasks[order["as"]].cancel()
            case "close":
                await clients[order["client"]].close()
                tell(order["as"], "closed")
            case "reset":
                await asyncio.gather(*(client.close() for client in forget_all()))
                tell(order["as"], "closed")
            case _:
                obey(order, permitd.AsyncClient)


if "threads" in sys.argv:
    with_threads()
else:
    asyncio.run(with_tasks())
