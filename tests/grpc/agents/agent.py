"""The agent of Python's clients; see conftest.py. Its first argument is `blocking` or `asyncio`."""

import array
import asyncio
import base64
import dataclasses
import datetime
import inspect
import json
import pathlib
import sys
import threading
import time
from decimal import Decimal

import watertable.client.aio
from watertable import client as api

SCALARS = {"S": str, "N": Decimal, "B": base64.b64decode}


def native(typed):
    [(kind, value)] = typed.items()
    if kind in ("SS", "NS", "BS"):
        return set(map(SCALARS[kind[0]], value))
    others = {"M": natives, "L": lambda it: list(map(native, it)), "BOOL": bool, "NULL": lambda _: None}
    return (SCALARS | others)[kind](value)


def natives(item):
    return item and {name: native(value) for name, value in item.items()}


def typed(value):
    match value:
        case None:
            return {"NULL": True}
        case bool():
            return {"BOOL": value}
        case Decimal():
            return {"N": f"{value:f}"}
        case bytes():
            return {"B": base64.b64encode(value).decode()}
        case dict():
            return {"M": {name: typed(it) for name, it in value.items()}}
        case list():
            return {"L": list(map(typed, value))}
        case set():
            [(kind, member)] = typed(*value).items()
            return {f"{kind}S": [member]}
    return {"S": value}


def shown(item):
    return item and typed(item)["M"]


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def each(values):
    if hasattr(values, "__aiter__"):
        async for value in values:
            yield value
    else:
        for value in values:
            yield value


async def read(table, call):
    start, items, position = call.get("start", "oldest"), [], None
    if isinstance(start, int):
        start = datetime.datetime.fromtimestamp(start / 1000)
    if call["call"] == "changes":
        reader = await done(table.changes(start, position=call.get("position")))
    else:
        options = {"position": call.get("position"), "filters": [call["filter"]] if "filter" in call else []}
        credit = max(1, min(call["count"], 100))
        reader = await done(
            table.consume(call["name"], start, credit=credit, positions=call.get("positions", False), **options)
        )
    events = each(reader)
    while len(items) < call["count"] and (event := await anext(events, None)):
        if isinstance(event, api.Change):
            items.append(event.new)
            continue
        items, position = items + event.copied + [change.new for change in event.changes], event.position
        if call["acknowledge"]:
            event.acknowledge()
    await done(reader.close())
    return {"items": list(map(shown, items)), "position": getattr(reader, "position", position)}


async def resolved(table):
    interval = datetime.timedelta(milliseconds=50)
    changes = await done(table.changes(resolved=interval))
    consumer = await done(table.consume("times", resolved=interval))
    followed, consumed = [], []
    async for event in each(changes.events()):
        followed.append(event.committed if isinstance(event, api.Change) else event)
        if not isinstance(event, api.Change):
            break
    async for batch in each(consumer):
        consumed += [change.committed for change in batch.changes] + [batch.resolved] * bool(batch.resolved)
        batch.acknowledge()
        if batch.resolved:
            break
    return [[round(moment.timestamp() * 1000) for moment in times] for times in (followed, consumed)]


async def writers(table, count):
    """See test_writers.py."""
    changes = await done(table.changes())
    followed = [await done(changes.next()) for _ in range(count)]
    await done(changes.close())
    consumed = []
    await done(table.process("writers", lambda batch: consumed.extend(batch.changes), until_idle=True))
    return [[it.writer and [it.writer.name, it.writer.traceparent] for it in read] for read in (followed, consumed)]


def numbers_in(batch):
    return [int(change.new["n"]) for change in batch.changes]


async def process(client, table, call):
    """See test_process.py."""
    calls, stop = [], threading.Event()

    def begin(batch):
        noted = {"shard": batch.shard_id, "attempt": batch.attempt, "numbers": numbers_in(batch), "gap": batch.has_gap}
        noted["recovered"] = batch.was_recovered
        noted["begun"] = time.time() * 1000
        calls.append(noted)
        return noted, call["first_millis" if len(calls) == 1 else "millis"] / 1000

    def end(noted):
        noted["ended"] = time.time() * 1000
        if call["stop_at"] in noted["numbers"]:
            stop.set()
        if call["poison"] in noted["numbers"] and noted["attempt"] <= call["failures"]:
            raise OSError("poison")
        if call["transactions"]:
            count = {":n": len(noted["numbers"])}
            transaction = api.Transaction(traceparent=call.get("traceparent"))
            return transaction.update(call["totals"], {"id": "total"}, "ADD n :n", values=count)

    def handle_blocking(batch):
        noted, seconds = begin(batch)
        time.sleep(seconds)
        return end(noted)

    async def handle_async(batch):
        noted, seconds = begin(batch)
        await asyncio.sleep(seconds)
        return end(noted)

    handler = handle_blocking if isinstance(client, api.Client) else handle_async
    options = {name: call[name] for name in ("workers", "until_idle", "credit", "transactions", "skip_gaps")}
    try:
        await done(table.process(call["name"], handler, on_error=lambda *_: call["on_error"], stop=stop, **options))
    except OSError:
        return {"calls": calls, "failed": True}
    return {"calls": calls, "failed": False}


async def own_loop(table, call):
    """See test_own_loop.py."""
    consumer = await done(table.consume(call["name"], credit=call["credit"]))
    batches, timeouts, unacknowledged = [], 0, 0
    while sum(map(len, batches)) < call["count"]:
        try:
            batch = await done(consumer.next(timeout=0.02))
        except TimeoutError:
            timeouts += 1
            if "timeout_file" in call:
                await asyncio.to_thread(pathlib.Path(call["timeout_file"]).touch)
            await asyncio.sleep(call["absence_millis"] / 1000)
            continue
        if not batch:
            break
        batches.append(numbers_in(batch))
        await asyncio.sleep(call["millis"] / 1000)
        unacknowledged += len(batch.changes)
        if unacknowledged >= call["acknowledge_every"]:
            batch.acknowledge()
            unacknowledged = 0
    await done(consumer.close())
    return {"batches": batches, "timeouts": timeouts}


def vector_index(definition):
    """See test_vectors.py. Null stands for the default."""
    return api.VectorIndex(**{name: value for name, value in definition.items() if value is not None})


async def search(table, call):
    options = {name: call[name] for name in ("top_k", "condition", "names", "projection") if name in call}
    values = natives(call.get("values"))
    results = await done(table.search_vectors(call["index"], call["vector"], values=values, **options))
    return [{"item": shown(result.item), "score": result.score} for result in results]


async def answer(client, call):
    name, key, keys = (
        call.get("table"),
        natives(call.get("key")) if call["call"] != "create" else None,
        call.get("keys", []),
    )
    table, options = client.table(name), {"condition": call.get("condition"), "values": natives(call.get("values"))}
    trace = {"traceparent": call.get("traceparent")}
    match call["call"]:
        case "create":
            stream = "NEW_IMAGE" if call.get("stream") else None
            await done(
                client.create_table(
                    name,
                    call["key"],
                    sort=call.get("sort"),
                    stream=stream,
                    partitions=call["partitions"],
                    record_writers=call.get("record_writers", False),
                    vector_indexes=list(map(vector_index, call.get("vector_indexes", []))),
                )
            )
        case "list":
            return await done(client.list_tables())
        case "describe":
            info = await done(table.describe())
            return {"partitions": info.partitions, "stream": bool(info.stream)}
        case "drop":
            await done(client.delete_table(name))
        case "stream_off":
            await done(table.set_stream(None))
        case "set_record_writers":
            await done(table.set_record_writers(call["record_writers"]))
        case "records_writers":
            return (await done(table.describe())).record_writers
        case "writers":
            return await writers(table, call["count"])
        case "create_vector_index":
            await done(table.create_vector_index(vector_index(call["vector_index"])))
        case "wait_index":
            await done(table.wait_index(call["index"], timeout=call["millis"] / 1000))
        case "delete_index":
            await done(table.delete_index(call["index"]))
        case "vector_indexes":
            info = await done(table.describe())
            return [dataclasses.asdict(known.index) | {"status": known.status} for known in info.vector_indexes]
        case "put_vector":
            await done(table.put({"id": call["name"], "taste": array.array("f", call["vector"])}))
        case "search":
            return await search(table, call)
        case "put":
            await done(table.put(natives(call["item"]), **options, **trace))
        case "get":
            return shown(await done(table.get(key)))
        case "update":
            return shown(await done(table.update(key, call["expression"], **options, **trace)))
        case "delete":
            return shown(await done(table.delete(key, **options, **trace)))
        case "query":
            found = table.query(
                call["expression"], values=options["values"], descending=True, page_size=call["page_size"]
            )
            return [shown(item) async for item in each(found)]
        case "scan":
            return [shown(item) async for item in each(table.scan(page_size=call["page_size"]))]
        case "batch_write":
            await done(table.batch_write(put=map(natives, call["put"]), delete=map(natives, call["delete"]), **trace))
        case "batch_get":
            return list(map(shown, await done(table.batch_get(map(natives, keys)))))
        case "commit":
            transaction = api.Transaction(**trace)
            for item in call["put"]:
                transaction.put(name, natives(item), **options)
            await done(client.commit(transaction))
        case "transact_get":
            return list(map(shown, await done(client.transact_get([(name, natives(key)) for key in keys]))))
        case "page" if "expression" in call:
            page = {"limit": call["page_size"], "cursor": call["cursor"]}
            page = await done(table.query_page(call["expression"], values=options["values"], **page))
            return {"items": list(map(shown, page.items)), "cursor": page.cursor or ""}
        case "page":
            page = await done(table.scan_page(limit=call["page_size"], cursor=call["cursor"]))
            return {"items": list(map(shown, page.items)), "cursor": page.cursor or ""}
        case "process":
            return await process(client, table, call)
        case "own_loop":
            return await own_loop(table, call)
        case "resolved":
            return await resolved(table)
        case _:
            return await read(table, call)


async def main(kind, access_key, ca, addresses, timeout):
    connect = api.Client if kind == "blocking" else watertable.client.aio.Client
    authorities = pathlib.Path(ca).read_bytes() if ca else None
    client = connect(addresses, access_key=access_key, ca=authorities, timeout=float(timeout))
    while line := await asyncio.to_thread(sys.stdin.readline):
        try:
            result = {"ok": await answer(client, json.loads(line))}
        except api.Error as error:
            result = {"error": type(error).__name__, "message": str(error)}
        print(json.dumps(result), flush=True)


asyncio.run(main(*sys.argv[1:]))
