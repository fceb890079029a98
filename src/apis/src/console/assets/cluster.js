// The cluster as the console knows it: what it last said, its operations, and its load in the last ten minutes.
//
// Pages read `state`, change it through `change`, and hear of changes through `listen`. They call operations with `call`:
// signed, with a deadline, and with errors that say what kind they are. A node that does not answer, and one that wants
// a key, are noted in the state, so that the whole console can say so.

// ---- what all pages share

/** How far back rates and lags are kept and plotted. */
export const SPAN_MILLIS = 600_000;

export const state = {
    /** The access key requests are signed with; null: they are not, which a cluster without keys accepts. */
    key: null,
    /** Why the node wants a key, while it does. */
    signIn: null,
    /** How far the node's clock is ahead of the browser's, as far as a signature was refused for it. */
    clockOffsetMillis: 0,
    /** Since when and why the node does not answer; null while it does. */
    lost: null,
    /** The last answer of GetClusterStatus, and why there is none. */
    cluster: /** @type {Record<string, any> | null} */ (null),
    clusterError: null,
    /** Rates and lags of the last `SPAN_MILLIS`, oldest first. */
    samples: /** @type {Record<string, any>[]} */ ([]),
    /** Of each node, the counters that the next rates are reckoned from. */
    counters: new Map(),
    /** The triggers. */
    triggers: [],
    /** The consumers. */
    consumers: [],
    /** While this page writes example data: the function that stops it. */
    stopExample: null,
    /** Who hears of changes. */
    listeners: new Set(),
};

const { listeners } = state;

/** Calls the listener after each change, until the signal. */
export function listen(signal, listener) {
    listeners.add(listener);
    signal.addEventListener("abort", () => listeners.delete(listener));
}

/** Changes the state and tells the listeners. */
export function change(changes) {
    Object.assign(state, changes);
    for (const listener of [...listeners]) {
        listener();
    }
}

/** Signs in, or out with null: then what was shown is forgotten. The key is stored nowhere. */
export function useKey(key) {
    if (!key) {
        state.counters.clear();
        change({ cluster: null, clusterError: null, samples: [], triggers: [], consumers: [] });
    }
    change({ key, signIn: null });
}

/** The node's time, as of its last status. */
export const nodeMillis = () => state.cluster?.nowMs ?? Date.now() + state.clockOffsetMillis;

/** Whether nothing should be asked for now: nobody looks, or the node first wants a key. */
const isIdle = () => document.hidden || state.signIn !== null;

// ---- operations

const DEADLINE_MILLIS = 10_000;
/** The one operation that carries a file, and has more time. */
const UPLOAD = "ReadFile";
const UPLOAD_DEADLINE_MILLIS = 120_000;
/** A redrive waits for calls of the function, each of which may take 15 minutes. */
const REDRIVE = "Triggers.RedriveTrigger";
const REDRIVE_DEADLINE_MILLIS = 4 * 3_600_000;
const BACKOFF_MILLIS_MAX = 15_000;
const SETTLED_MILLIS_MAX = 30_000;
const STREAM_OPERATIONS = new Set(["ListStreams", "DescribeStream", "GetShardIterator"]);
const SIGN_IN_ERRORS = new Set([
    "UnrecognizedClientException", "InvalidSignatureException", "MissingAuthenticationTokenException",
    "IncompleteSignatureException",
]);

/** Operations of DynamoDB have their plain names, Watertable's own those of gRPC with their service: `Triggers.GetTrigger`. */
function targetOf(operation) {
    if (operation === UPLOAD) {
        return `WatertableConsole.${operation}`;
    }
    if (operation.includes(".")) {
        return `watertable.v1.${operation}`;
    }
    return `${STREAM_OPERATIONS.has(operation) ? "DynamoDBStreams" : "DynamoDB"}_20120810.${operation}`;
}

function failure(name, message, status = 0) {
    return Object.assign(new Error(message), { name, status });
}

/** The headers of a request: signed with the key, or, without one, with what only looks like a signature. */
async function headersOf(target, body) {
    const { key, clockOffsetMillis } = state;
    const millis = Date.now() + clockOffsetMillis;
    if (key) {
        const { signedHeaders } = await import("./sign.js");
        return signedHeaders({ host: location.host, target, body, keyId: key.id, secret: key.secret, millis });
    }
    const moment = new Date(millis).toISOString().replace(/[-:]|\.\d+/g, "");
    const credential = `console/${moment.slice(0, 8)}/us-east-1/dynamodb/aws4_request`;
    return {
        "content-type": "application/x-amz-json-1.0",
        "x-amz-date": moment,
        "x-amz-target": target,
        authorization: `AWS4-HMAC-SHA256 Credential=${credential}, SignedHeaders=host;x-amz-date, Signature=${"0".repeat(64)}`,
    };
}

/** Sends one request and reads its answer whole, both within the deadline. */
async function exchange(operation, body, signal) {
    const controller = new AbortController();
    const stop = () => controller.abort();
    const millis = { [UPLOAD]: UPLOAD_DEADLINE_MILLIS, [REDRIVE]: REDRIVE_DEADLINE_MILLIS }[operation] ?? DEADLINE_MILLIS;
    const timer = setTimeout(stop, millis);
    signal?.addEventListener("abort", stop);
    try {
        const headers = await headersOf(targetOf(operation), body);
        signal?.throwIfAborted();
        const response = await fetch("/", { method: "POST", headers, body, signal: controller.signal });
        return { response, text: await response.text() };
    } catch (error) {
        if (signal?.aborted) {
            throw failure("Aborted", "No longer needed");
        }
        const late = controller.signal.aborted;
        throw failure("NoAnswer", late ? `No answer within ${millis / 1000} seconds` : `No connection (${error.message})`);
    } finally {
        clearTimeout(timer);
        signal?.removeEventListener("abort", stop);
    }
}

function errorOf(response, text) {
    try {
        const { __type: type = "", message, Message, Item: item } = JSON.parse(text);
        const name = type.slice(type.indexOf("#") + 1);
        return Object.assign(failure(name, message ?? Message ?? name, response.status), { item });
    } catch {
        return failure("UnexpectedAnswer", `Unexpected answer: HTTP status ${response.status}`, response.status);
    }
}

/** Reads an answer. Integers that a double cannot hold become text; such answers are rare, so others take the fast way. */
async function valueOf(text) {
    return /[:,[]\s*-?\d{16}/.test(text) ? (await import("./json.js")).toNumbers(text) : JSON.parse(text || "{}");
}

/** The clock's error, if a signature was refused for its time and the answer tells the right one. */
function clockCorrection(error, response) {
    const served = Date.parse(response.headers.get("date") ?? "");
    const isTime = /^Signature (expired|not yet current)/.test(error.message);
    const offset = served - Date.now();
    return isTime && Math.abs(offset - state.clockOffsetMillis) > 60_000 ? offset : null;
}

/**
 * Calls an operation. Throws an error whose `name` is the wire's (`ResourceNotFoundException`), `NoAnswer` when the
 * node could not be reached, or `Aborted`. Its `item` is the one that a condition failed on, if that was asked for.
 */
export async function call(operation, input = {}, /** @type {AbortSignal | undefined} */ signal = undefined) {
    const body = JSON.stringify(input);
    let answer;
    try {
        answer = await exchange(operation, body, signal);
    } catch (error) {
        if (error.name === "NoAnswer") {
            change({ lost: { since: state.lost?.since ?? Date.now(), message: error.message } });
        }
        throw error;
    }
    if (state.lost) {
        change({ lost: null });
    }
    if (answer.response.ok) {
        return valueOf(answer.text);
    }
    const error = errorOf(answer.response, answer.text);
    const offset = clockCorrection(error, answer.response);
    if (offset !== null) {
        change({ clockOffsetMillis: offset });
        return call(operation, input, signal);
    }
    if (SIGN_IN_ERRORS.has(error.name) && !state.key) {
        error.message = "Sign in with an access key.";
    }
    // A key that may not do one thing stays signed in for the others.
    if (SIGN_IN_ERRORS.has(error.name) || (error.name === "AccessDeniedException" && !state.key)) {
        change({ signIn: error.message });
    }
    throw error;
}

/** Calls an operation that responds with a line for each message, and yields these. It has no deadline. */
export async function* callLines(operation, input, signal) {
    const body = JSON.stringify(input);
    const response = await fetch("/", { method: "POST", headers: await headersOf(targetOf(operation), body), body, signal });
    if (!response.ok) {
        throw errorOf(response, await response.text());
    }
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
        const lines = (rest + part.value).split("\n");
        rest = lines.pop();
        for (const message of lines.map((line) => JSON.parse(line))) {
            if (message.error) {
                throw failure("Interrupted", message.error);
            }
            yield message;
        }
    }
}

/** Gathers all pages of a listing. `read` takes an answer apart: its elements, and where the next page starts. */
async function callPages(operation, input, start, read, signal) {
    const found = [];
    let position;
    do {
        const [elements, next] = read(await call(operation, { ...input, [start]: position }, signal));
        found.push(...elements);
        position = elements.length > 0 ? next : undefined;
    } while (position !== undefined);
    return found;
}

/** Waits until a table is there and no change of it is under way. Returns its description. */
export async function settled(name) {
    const deadline = Date.now() + SETTLED_MILLIS_MAX;
    for (;;) {
        const { Table: table } = await call("DescribeTable", { TableName: name });
        if (table.TableStatus === "ACTIVE" || Date.now() > deadline) {
            return table;
        }
        await new Promise((done) => { setTimeout(done, 300); });
    }
}

/** The names of all tables. */
export function listTables(signal) {
    const read = (answer) => [answer.TableNames, answer.LastEvaluatedTableName];
    return callPages("ListTables", {}, "ExclusiveStartTableName", read, signal);
}

/** All streams, of one table or of all, also those that are off and still readable. */
export function listStreams(signal, tableName = undefined) {
    const read = (answer) => [answer.Streams, answer.LastEvaluatedStreamArn];
    return callPages("ListStreams", { TableName: tableName }, "ExclusiveStartStreamArn", read, signal);
}

/** A stream with all its shards. */
export async function describeStream(arn, signal) {
    let stream;
    const read = (answer) => {
        stream = answer.StreamDescription;
        return [stream.Shards, stream.LastEvaluatedShardId];
    };
    const Shards = await callPages("DescribeStream", { StreamArn: arn }, "ExclusiveStartShardId", read, signal);
    return { ...stream, Shards };
}

/** Does the same for each element, a few at a time; the results keep the order. */
export async function forEach(elements, run, atOnce = 4) {
    const results = new Array(elements.length);
    const rest = elements.entries();
    const work = async () => {
        for (const [i, element] of rest) {
            results[i] = await run(element);
        }
    };
    await Promise.all(Array.from({ length: atOnce }, work));
    return results;
}

/**
 * Runs something again and again until the signal, less often while it fails and not at all while nobody looks.
 * `onError` hears of failures. Returns a function that makes the next run happen at once.
 */
export function poll(signal, everyMillis, run, onError = () => {}) {
    let failures = 0;
    let timer = 0;
    let isRunning = false;
    const turn = async () => {
        clearTimeout(timer);
        if (signal.aborted || isRunning || isIdle()) {
            return;
        }
        isRunning = true;
        try {
            await run();
            failures = 0;
        } catch (error) {
            failures += 1;
            if (!signal.aborted) {
                onError(error);
            }
        }
        isRunning = false;
        if (!signal.aborted) {
            timer = setTimeout(turn, Math.min(everyMillis * 2 ** failures, Math.max(everyMillis, BACKOFF_MILLIS_MAX)));
        }
    };
    signal.addEventListener("abort", () => clearTimeout(timer));
    document.addEventListener("visibilitychange", turn, { signal });
    turn();
    return turn;
}

// ---- load

// Rates are reckoned from counters all the time, so that ten minutes of them are there whichever page is open.
const EVERY_MILLIS = 2000;
/** What is shown as a rate, and the counter it comes from. */
const RATES = {
    writes: "writes", reads: "reads", records: "streamRecords",
    rejected: "writesRejected", unavailable: "writesUnavailable", unknown: "writesUnknown",
};

/** Rates of a node per second since its last counters; null without, or after it started anew. */
function nodeRates(node, at) {
    const before = state.counters.get(node.nodeId);
    const seconds = before ? (at - before.at) / 1000 : 0;
    const differences = Object.entries(RATES).map(([name, counter]) =>
        [name, (node.counters[counter] - (before?.counters[counter] ?? 0)) / seconds]);
    const isUsable = seconds > 0 && seconds < 60 && differences.every(([, value]) => value >= 0);
    return isUsable ? Object.fromEntries(differences) : null;
}

function sampleOf(cluster) {
    const answering = cluster.nodes.filter((node) => node.counters);
    const nodes = new Map(answering.map((node) => [node.nodeId, nodeRates(node, cluster.nowMs)]));
    const known = [...nodes.values()].filter(Boolean);
    const sums = Object.keys(RATES).map((name) =>
        [name, known.length > 0 ? known.reduce((sum, rates) => sum + rates[name], 0) : null]);
    const lag = answering.reduce((sum, node) => sum + node.counters.streamLagEntries, 0);
    answering.forEach((node) => state.counters.set(node.nodeId, { at: cluster.nowMs, counters: node.counters }));
    return { at: Date.now(), nodes, lag: answering.length > 0 ? lag : null, ...Object.fromEntries(sums) };
}

/** Asks until the signal. Returns a function that asks at once. */
export function watchCluster(signal) {
    const ask = async () => {
        const status = (fresh) => call("Cluster.GetClusterStatus", { counters: true, summary: true, fresh }, signal);
        let cluster = await status(false);
        // The node judges by reports that are some seconds old. In those, a new table has no leaders.
        if (cluster.health.state === "critical" && cluster.nodes.every(({ alive }) => alive)) {
            cluster = await status(true);
        }
        const sample = sampleOf(cluster);
        const samples = state.samples.filter(({ at }) => at > sample.at - SPAN_MILLIS);
        change({ cluster, clusterError: null, samples: [...samples, sample] });
    };
    return poll(signal, EVERY_MILLIS, ask, (error) => change({ clusterError: error }));
}

/** Keeps the triggers known, so that one that fails is seen wherever one looks. */
export function watchTriggers(signal) {
    return poll(signal, 5000, async () => {
        const { triggers } = await call("Triggers.ListTriggers", {}, signal);
        change({ triggers });
    });
}

/** Whether a trigger is on, and its function does not take what it is called with or its table is deleted. */
export const isFailing = (trigger) => trigger.enabled && trigger.lastResult.startsWith("PROBLEM");

/** Keeps the consumers known, so that a loss is seen wherever one looks. */
export function watchConsumers(signal) {
    return poll(signal, 10_000, async () => {
        const { consumers } = await call("Consumers.ListConsumers", {}, signal);
        change({ consumers });
    });
}

/** Whether a trigger or a consumer has lost or dropped records, and nobody has dismissed that. */
export const hasLoss = ({ lostMillis, droppedMillis, recoveredMillis, gap, shards }) =>
    (lostMillis ?? droppedMillis ?? recoveredMillis) !== undefined || gap || shards.some((shard) => shard.gap);

/** Whether a node is known not to answer. */
export const isDown = (id) => state.cluster?.nodes.some(({ nodeId, alive }) => nodeId === id && !alive) ?? false;

/** What a node is called: its number, and its address in the title. */
export function nodeLabel(id) {
    const node = state.cluster?.nodes.find(({ nodeId }) => nodeId === id);
    return { text: `node ${id}`, title: node ? `${node.address}${node.alive ? "" : ", does not answer"}` : undefined };
}
