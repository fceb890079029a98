// A node of Watertable for tests. index.d.cts documents it.

const { execFileSync, spawn } = require("node:child_process");
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { join } = require("node:path");
const { createInterface } = require("node:readline");
const { json } = require("node:stream/consumers");

/** @typedef {import("./index.d.cts").Handler} Handler */
/** @typedef {import("./index.d.cts").Options} Options */

const program = join(__dirname, "watertable");

/**
 * Leads AWS's SDKs and Watertable's client to an endpoint, with keys that AWS would refuse.
 * @param {string} endpoint
 */
function setEnvironment(endpoint) {
    // The SDK prefers a profile to the keys below.
    for (const name of ["AWS_PROFILE", "AWS_SESSION_TOKEN"]) delete process.env[name];
    Object.assign(process.env, {
        AWS_ENDPOINT_URL_DYNAMODB: endpoint,
        AWS_ENDPOINT_URL_DYNAMODB_STREAMS: endpoint,
        // A configuration file can tell the SDK to ignore the two above.
        AWS_IGNORE_CONFIGURED_ENDPOINT_URLS: "false",
        AWS_ACCESS_KEY_ID: "test",
        AWS_SECRET_ACCESS_KEY: "test",
        AWS_REGION: process.env.AWS_REGION ?? "us-east-1",
        WATERTABLE_TEST_ENDPOINT: endpoint,
    });
}

/** The port that the variables name before a node runs, and whether a node has it now. */
const announced = { port: 0, isTaken: false };

/** Sets the variables at once, for a node that starts later. Only another process can find a free port without waiting. */
function announce() {
    const findPort = `const server = require("node:net").createServer().listen(0, "127.0.0.1", () => {
        process.stdout.write(String(server.address().port));
        server.close();
    });`;
    announced.port ||= Number(
        execFileSync(process.execPath, ["-e", findPort], { env: { ...process.env, NODE_OPTIONS: "" } }),
    );
    if (!announced.isTaken) setEnvironment(`http://127.0.0.1:${announced.port}`);
}

/**
 * It has the members of the context that `watertable run` gives a handler, except those for callbacks.
 * @param {string} functionName
 * @param {string | string[] | undefined} clientContext JSON in base64.
 */
function contextOf(functionName, clientContext) {
    return {
        awsRequestId: randomUUID(),
        invokedFunctionArn: `arn:aws:lambda:us-east-1:000000000000:function:${functionName}`,
        functionName,
        functionVersion: "$LATEST",
        memoryLimitInMB: "128",
        logGroupName: `/aws/lambda/${functionName}`,
        logStreamName: "test",
        clientContext: clientContext && JSON.parse(atob(String(clientContext))),
        getRemainingTimeInMillis: () => 30_000,
    };
}

class Node {
    #options;
    /** @type {Map<string, Handler>} */
    #handlers = new Map();
    /** @type {unknown[]} */
    #errors = [];
    /** @type {{ child: import("node:child_process").ChildProcess, lines: AsyncIterator<string>, url: string } | undefined} */
    #running;
    /** @type {string | undefined} */
    #endpoint;
    /** @type {Record<string, string>} Those of the template's functions, by their ids too. */
    #names = {};
    #runsHandlers = false;

    /** Answers Lambda's Invoke API. An error is kept for the test, and its records count as delivered. */
    #functions = createServer(async (request, response) => {
        const functionName = decodeURIComponent(request.url?.split("/").at(-2) ?? "");
        const handler = this.#handlers.get(functionName);
        const context = contextOf(functionName, request.headers["x-amz-client-context"]);
        try {
            const event = await json(request);
            response.end(JSON.stringify((await handler?.(event, context)) ?? null));
        } catch (error) {
            this.#errors.push(error);
            response.end("null");
        }
    });

    /** @param {Options} options */
    constructor(options = {}) {
        this.#options = options;
    }

    /** @param {{ port?: number }} options */
    async start({ port: nodePort } = {}) {
        await once(this.#functions.listen(0, "127.0.0.1"), "listening");
        const { port } = /** @type {import("node:net").AddressInfo} */ (this.#functions.address());
        const url = `http://127.0.0.1:${port}`;
        const { template, parameters = {}, skip = [] } = this.#options;
        const words = ["serve", "--testing", "--log", "error,audit=off", "--function-endpoint", url];
        if (nodePort) words.push("--listen", `127.0.0.1:${nodePort}`);
        if (template) words.push("--apply", template);
        words.push(...Object.entries(parameters).map(([name, value]) => `--parameter=${name}=${value}`));
        words.push(...skip.map((name) => `--skip=${name}`));
        const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("WATERTABLE_")));
        const child = spawn(program, words, { env, stdio: ["pipe", "pipe", "inherit"] });
        child.stdin.on("error", () => {}); // the answer says that it has ended
        this.#running = { child, lines: createInterface({ input: child.stdout })[Symbol.asyncIterator](), url };
        try {
            await once(child, "spawn");
            ({ endpoint: this.#endpoint, functions: this.#names } = await this.#answer());
        } catch (error) {
            await this.stop();
            throw error;
        }
        return this;
    }

    /** @returns {Promise<{ endpoint: string, functions: Record<string, string> }>} */
    async #answer() {
        const line = await this.#running?.lines.next();
        if (!line || line.done) throw new Error("the node does not run; if it has ended, its standard error says why");
        const answer = JSON.parse(line.value);
        if (answer.error) throw new Error(answer.error);
        return answer;
    }

    /** @param {string[]} words */
    async #ask(...words) {
        if (words.some((word) => !/^\S+$/.test(word))) throw new TypeError(`no name has spaces: ${words}`);
        await this.#send(words.join(" "));
    }

    /** @param {string} line */
    async #send(line) {
        this.#running?.child.stdin?.write(`${line}\n`);
        await this.#answer();
    }

    /** @param {string} name */
    #addressOf(name) {
        return `${this.#running?.url}/2015-03-31/functions/${name}/invocations`;
    }

    get endpoint() {
        if (!this.#endpoint) throw new Error("the node has not started yet: make its clients in a test or in a hook");
        return this.#endpoint;
    }

    get config() {
        return {
            endpoint: this.endpoint,
            region: "us-east-1",
            credentials: { accessKeyId: "test", secretAccessKey: "test" },
        };
    }

    /**
     * @param {string} name
     * @param {Handler} handler
     */
    function(name, handler) {
        if (!Object.hasOwn(this.#names, name)) {
            throw new Error(
                `no trigger of the template calls ${name}, but: ${Object.keys(this.#names).join(", ") || "none"}`,
            );
        }
        if (this.#runsHandlers) throw new Error("call `function` before `runHandlers`");
        this.#handlers.set(this.#names[name], handler);
    }

    async runHandlers() {
        const standIns = Object.values(this.#names).filter((name) => this.#handlers.has(name));
        const functions = Object.fromEntries(standIns.map((name) => [name, this.#addressOf(name)]));
        await this.#send(`run ${JSON.stringify({ node: process.execPath, functions })}`);
        this.#runsHandlers = true;
    }

    /**
     * @param {string} table
     * @param {Handler} handler
     */
    async trigger(table, handler) {
        const name = `trigger-${this.#handlers.size}`;
        this.#handlers.set(name, handler);
        await this.#ask("trigger", table, this.#addressOf(name));
    }

    async waitIdle(timeoutMillis = 30_000) {
        await this.#ask("idle", `${timeoutMillis}ms`);
        const errors = this.#errors.splice(0);
        if (errors.length > 0) throw errors[0];
    }

    async reset() {
        this.#handlers.clear();
        this.#runsHandlers = false;
        await this.#ask("reset");
        this.#errors = [];
    }

    async stop() {
        const child = this.#running?.child;
        this.#running = undefined;
        this.#functions.close();
        this.#functions.closeAllConnections();
        if (!child?.pid || child.exitCode !== null || child.signalCode !== null) return;
        // When its input is closed, it removes the files of its handlers.
        if (this.#runsHandlers) child.stdin?.end();
        else child.kill("SIGKILL");
        await once(child, "exit");
    }
}

/**
 * @param {Options} options
 * @param {Partial<import("./index.d.cts").Hooks>} hooks
 */
function useNode(options = {}, hooks = /** @type {object} */ (globalThis)) {
    const [before, after] = [hooks.beforeAll ?? hooks.before, hooks.afterAll ?? hooks.after];
    if (!before || !after || !hooks.afterEach)
        throw new TypeError("there are no global hooks: give those of vitest or node:test");
    const node = new Node(options);
    announce();
    /** @type {string | undefined} The endpoint of another node that was running when this one started. */
    let outer;
    before(async () => {
        outer = announced.isTaken ? process.env.WATERTABLE_TEST_ENDPOINT : undefined;
        announced.isTaken = true;
        await node.start({ port: outer ? 0 : announced.port });
        setEnvironment(node.endpoint);
    });
    // Jest gives a hook five seconds, and a later reset would hit the next test.
    hooks.afterEach(() => node.waitIdle(4000).finally(() => node.reset()));
    after(async () => {
        await node.stop();
        announced.isTaken = outer !== undefined;
        if (outer) setEnvironment(outer);
    });
    return node;
}

module.exports = { Node, announce, program, useNode };
