// Loads a Node.js handler, as an ES module or as CommonJS, and gives it the calls of Lambda's Runtime API.

import { statSync } from "node:fs";
import { Agent, request } from "node:http";
import { createRequire } from "node:module";
import { resolve } from "node:path";
import { text } from "node:stream/consumers";
import { pathToFileURL } from "node:url";

/** @typedef {(error?: unknown, result?: unknown) => void} Callback */
/** @typedef {(event: unknown, context: object, callback: Callback) => unknown} Handler */
/** @typedef {import("node:http").IncomingHttpHeaders} Headers */

const EXTENSIONS = ["", ".js", ".mjs", ".cjs", ".ts", ".mts", ".cts"];
// From version 24 on, Lambda does not wait for the event loop.
const isOldRuntime = Number(/nodejs(\d+)/.exec(process.env.AWS_EXECUTION_ENV ?? "")?.[1]) < 24;
// Its idle connection does not keep the event loop alive.
const agent = new Agent({ keepAlive: true, maxSockets: 1 });

/**
 * @param {string} path
 * @param {string} [body]
 * @returns {Promise<{content: string, headers: Headers}>}
 */
async function callApi(path, body) {
    const url = `http://${process.env.AWS_LAMBDA_RUNTIME_API}/2018-06-01/runtime/${path}`;
    const method = body === undefined ? "GET" : "POST";
    /** @type {import("node:http").IncomingMessage} */
    const response = await new Promise((resolve, reject) => {
        request(url, { agent, method }, resolve).on("error", reject).end(body);
    });
    const content = await text(response);
    if (Number(response.statusCode) >= 400) {
        throw new Error(`The Runtime API has refused ${path}: ${content}`);
    }
    return { content, headers: response.headers };
}

/**
 * Gives version 2 of AWS's SDK the cluster's endpoint, if a file would find that SDK. It ignores the variables.
 * @param {string} file
 */
function setEndpoints(file) {
    const require = createRequire(file);
    try {
        require.resolve("aws-sdk/global");
    } catch {
        return;
    }
    Object.assign(require("aws-sdk/global").config, {
        dynamodb: { endpoint: process.env.AWS_ENDPOINT_URL_DYNAMODB },
        dynamodbstreams: { endpoint: process.env.AWS_ENDPOINT_URL_DYNAMODB_STREAMS },
    });
}

/**
 * @param {string} name A file without its extension, and after a dot the path to the function, as in `src/app.verify`.
 * @returns {Promise<Handler>}
 */
async function load(name) {
    const [, stem, path] = /^((?:.*\/)?[^./]+)\.([^/]+)$/.exec(name) ?? [];
    if (!stem || !path) {
        throw new Error(`the handler "${name}" must have the form FILE.FUNCTION`);
    }
    const files = EXTENSIONS.map((extension) => resolve(stem + extension));
    const file = files.find((file) => statSync(file, { throwIfNoEntry: false })?.isFile());
    if (!file) {
        throw new Error(`there is no file ${stem}.js, ${stem}.mjs or ${stem}.cjs in ${process.cwd()}`);
    }
    setEndpoints(file);
    const module = await import(pathToFileURL(file).href).catch((cause) => {
        const advice =
            "Node.js only strips the types of TypeScript. Build it first, as `sam build` does, and run the result";
        throw file.endsWith("ts") ? new Error(`${cause.message}. ${advice}`, { cause }) : cause;
    });
    // All exports of CommonJS are in the default one.
    const found = [module, module.default].map((root) => path.split(".").reduce((at, key) => at?.[key], root));
    const handler = found.find((value) => typeof value === "function");
    if (!handler) {
        throw new Error(`${file} exports no function ${path}`);
    }
    return handler;
}

/**
 * What a handler is told about its call. Source: AWS Lambda Developer Guide, "Using the Lambda context object".
 * @param {Headers} headers
 * @param {Callback} done
 */
function contextOf(headers, done) {
    const clientContext = headers["lambda-runtime-client-context"];
    return {
        awsRequestId: headers["lambda-runtime-aws-request-id"],
        invokedFunctionArn: headers["lambda-runtime-invoked-function-arn"],
        functionName: process.env.AWS_LAMBDA_FUNCTION_NAME,
        functionVersion: process.env.AWS_LAMBDA_FUNCTION_VERSION,
        memoryLimitInMB: process.env.AWS_LAMBDA_FUNCTION_MEMORY_SIZE,
        logGroupName: process.env.AWS_LAMBDA_LOG_GROUP_NAME,
        logStreamName: process.env.AWS_LAMBDA_LOG_STREAM_NAME,
        clientContext: clientContext && JSON.parse(String(clientContext)),
        callbackWaitsForEmptyEventLoop: true,
        getRemainingTimeInMillis: () => Math.max(0, Number(headers["lambda-runtime-deadline-ms"]) - Date.now()),
        done,
        succeed: (/** @type {unknown} */ result) => done(null, result),
        fail: (/** @type {unknown} */ error) => done(error ?? "the handler has failed"),
    };
}

/**
 * Whether a value is a result, and not the request or the timer that a handler has happened to end with.
 * @param {unknown} value
 */
function isData(value) {
    return typeof value !== "object" || value === null || Object.getPrototypeOf(value) === Object.prototype;
}

/**
 * Calls a handler. One that returns no promise may have begun work that it does not await, so it has ended only when the event loop
 * is empty. If its module keeps the loop busy, that never happens. Then it has ended when it returns, unless it may call back.
 * @param {Handler} handler
 * @param {unknown} event
 * @param {Headers} headers
 * @returns {Promise<unknown>}
 */
async function invoke(handler, event, headers) {
    const { promise, resolve, reject } = Promise.withResolvers();
    /** @type {Callback} */
    const done = (error, result) => (error == null ? resolve(result) : reject(error));
    const context = contextOf(headers, done);
    const takesCallback = handler.length > 2;
    /** @type {unknown} */
    let returned;
    let onEmpty = () => done(null, isData(returned) && !takesCallback ? returned : undefined);
    /** @type {Callback} */
    const callback = (error, result) => {
        onEmpty = () => done(error, result);
        if (error != null || !context.callbackWaitsForEmptyEventLoop) {
            onEmpty();
        }
    };
    // In an immediate, because the process ends unless this listener gives the event loop more to do.
    const listener = () => setImmediate(() => onEmpty());
    try {
        returned = handler(event, context, callback);
        if (Array.isArray(returned) && !takesCallback) {
            returned = Promise.all(returned);
        }
        if (typeof (/** @type {{then?: unknown} | undefined} */ (returned)?.then) === "function") {
            Promise.resolve(returned).then(resolve, reject);
        } else if (keepsLoopBusy && !takesCallback && !isOldRuntime) {
            listener();
        } else {
            process.once("beforeExit", listener);
        }
        return await promise;
    } finally {
        process.off("beforeExit", listener);
    }
}

/**
 * Prints an error, and returns it in Lambda's format.
 * @param {unknown} error
 */
function report(error) {
    console.error(error);
    if (!(error instanceof Error)) {
        return JSON.stringify({ errorType: typeof error, errorMessage: String(error), trace: [] });
    }
    return JSON.stringify({ errorType: error.name, errorMessage: error.message, trace: error.stack?.split("\n") });
}

const handler = await load(process.env._HANDLER ?? "").catch(async (error) => {
    await callApi("init/error", report(error));
    process.exit(1);
});
const keepsLoopBusy = process
    .getActiveResourcesInfo()
    .some((kind) => /^(Timeout|TCP|UDP|GetAddr|MessagePort)/.test(kind));
for (;;) {
    const { content, headers } = await callApi("invocation/next");
    const [kind, body] = await invoke(handler, JSON.parse(content), headers)
        .then((result) => ["response", JSON.stringify(result) ?? "null"])
        .catch((error) => ["error", report(error)]);
    await callApi(`invocation/${headers["lambda-runtime-aws-request-id"]}/${kind}`, body);
}
