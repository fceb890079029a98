// A browser, a cluster and a way to write items beside the browser.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { connect, createServer as createSocket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, afterEach, before } from "node:test";
import axe from "axe-core";
import { chromium } from "playwright-core";

import { signedHeaders } from "../../src/apis/src/console/assets/sign.js";

const PROGRAM = process.env.WATERTABLE ?? "target/debug/watertable";
const CHROMIUM = process.env.CHROMIUM ?? "/usr/bin/chromium";
const SCREENSHOTS = process.env.SCREENSHOTS ?? "target/console";
const PATIENCE_MILLIS = 20_000;

/**
 * A port that no other test gets, not even while its node is down. Linux does not hand out a port that an accepted
 * connection still uses, but lets a server listen on it.
 */
const reservePort = () => new Promise((done) => {
    const server = createSocket((accepted) => {
        accepted.unref();
        server.close();
        done(accepted.localPort);
    }).listen(0, "127.0.0.1", () => connect(server.address().port, "127.0.0.1").unref());
});

/** Waits until something is so. */
export async function until(what, look) {
    const deadline = Date.now() + PATIENCE_MILLIS;
    for (;;) {
        const found = await look();
        if (found) {
            return found;
        }
        if (Date.now() > deadline) {
            throw new Error(`${what}: not within ${PATIENCE_MILLIS} ms`);
        }
        await new Promise((done) => { setTimeout(done, 100); });
    }
}

/** Calls an operation, as any client would. */
export async function call(origin, operation, input, moreHeaders = {}) {
    const target = operation.includes(".") ? `watertable.v1.${operation}` : `DynamoDB_20120810.${operation}`;
    const body = JSON.stringify(input);
    const headers = signedHeaders({
        host: new URL(origin).host, target, body, keyId: "test", secret: "test",
        millis: Date.now(),
    });
    const response = await fetch(origin, { method: "POST", headers: { ...headers, ...moreHeaders }, body });
    const answer = await response.json();
    if (!response.ok) {
        throw new Error(`${operation}: ${JSON.stringify(answer)}`);
    }
    return answer;
}

/** Makes a table whose key is the string `id` and whose stream is on, and waits until it is there. */
export async function createTable(origin, name) {
    await call(origin, "CreateTable", {
        TableName: name,
        KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
        AttributeDefinitions: [{ AttributeName: "id", AttributeType: "S" }],
        BillingMode: "PAY_PER_REQUEST",
        StreamSpecification: { StreamEnabled: true, StreamViewType: "NEW_AND_OLD_IMAGES" },
    });
    await until("the table being there", async () =>
        (await call(origin, "DescribeTable", { TableName: name })).Table.TableStatus === "ACTIVE");
}

/** Runs a command of the program. */
export const startProgram = (flags, output = "ignore") => spawn(PROGRAM, flags, { stdio: ["ignore", output, "ignore"] });

/** The lines that a program has written so far; they become more. */
export function linesOf(program) {
    const lines = [];
    createInterface({ input: program.stdout }).on("line", (line) => lines.push(line));
    return lines;
}

/** Starts so many nodes; ends them, and removes what they stored, with `stop`. */
export async function startCluster(count, { archive = false } = {}) {
    const root = mkdtempSync(join(tmpdir(), "watertable-console-"));
    const ports = await Promise.all(Array.from({ length: count }, reservePort));
    const start = (i) => {
        const listen = `127.0.0.1:${ports[i]}`;
        const flags = i === 0 ? [] : ["--join", `127.0.0.1:${ports[0]}`];
        flags.push(...archive ? ["--archive", join(root, "archive")] : []);
        const bootstrap = i === 0 && count > 1 ? ["--bootstrap"] : [];
        return startProgram(["serve", "--listen", listen, "--data", join(root, `${i}`), "--partitions", "4", ...flags, ...bootstrap]);
    };
    const nodes = ports.map((_, i) => start(i));
    const origins = ports.map((port) => `http://127.0.0.1:${port}`);
    await until("the nodes being there", async () => {
        const status = await call(origins[0], "Cluster.GetClusterStatus", {}).catch(() => null);
        return status?.nodes.length === count && status.nodes.every(({ alive }) => alive);
    });
    return {
        origins,
        kill: (i) => nodes[i].kill("SIGKILL"),
        restart: (i) => { nodes[i] = start(i); },
        stop() {
            nodes.forEach((node) => node.kill("SIGKILL"));
            rmSync(root, { recursive: true, force: true, maxRetries: 5 });
        },
    };
}

/** A function that remembers what it was called with and at which paths, and answers what it is told to. */
export async function startFunction() {
    const calls = [];
    const paths = [];
    const state = { status: 200 };
    const server = createServer((request, response) => {
        let body = "";
        request.on("data", (part) => { body += part; });
        request.on("end", () => {
            calls.push(JSON.parse(body));
            paths.push(request.url);
            setTimeout(() => response.writeHead(state.rejects?.(body) ? 500 : state.status).end("{}"), state.delayMillis ?? 0);
        });
    });
    await new Promise((done) => { server.listen(0, "127.0.0.1", done); });
    server.unref(); // a test that fails leaves it behind
    return { url: `http://127.0.0.1:${server.address().port}/hook`, calls, paths, state, stop: () => server.close() };
}

/** The browser also logs each call that a node refuses, or that finds no node. Pages handle those, and show them. */
function isOutcomeOfCall(message) {
    const isRefused = /^Failed to load resource: .* status of (400|503) /.test(message.text()) && new URL(message.location().url).pathname === "/";
    return isRefused || /^Failed to load resource: net::ERR_(CONNECTION|EMPTY_RESPONSE|SOCKET_NOT_CONNECTED|FAILED)/.test(message.text());
}

/** A browser whose pages may not complain: what they write into the console as errors is kept in `faults`. */
export async function startBrowser() {
    mkdirSync(SCREENSHOTS, { recursive: true });
    const browser = await chromium.launch({ executablePath: CHROMIUM, args: ["--no-sandbox"] });
    const faults = [];
    const open = async (url, options = {}) => {
        const context = await browser.newContext({ viewport: { width: 1280, height: 820 }, ...options });
        const page = await context.newPage();
        page.setDefaultTimeout(PATIENCE_MILLIS);
        page.on("pageerror", (error) => faults.push(String(error)));
        page.on("console", (message) => {
            if (message.type() === "error" && !isOutcomeOfCall(message)) {
                faults.push(`${message.text()} ${message.location().url}`);
            }
        });
        await page.goto(url);
        return page;
    };
    const screenshot = (page, name, options = {}) => page.screenshot({ ...options, path: join(SCREENSHOTS, `${name}.png`) });
    /** Whatever is worth a picture must be accessible, and fit its window. */
    const picture = async (page, name, options = {}) => {
        await screenshot(page, name, options);
        await page.evaluate(axe.source);
        const { violations } = await page.evaluate(() => globalThis.axe.run({ resultTypes: ["violations"], preload: false }));
        faults.push(...violations.filter(({ impact }) => ["serious", "critical"].includes(impact))
            .map(({ id, nodes: [first] }) => `${name}: ${id}: ${first.html}`));
        if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) {
            faults.push(`${name}: wider than the window`);
        }
    };
    const pictureAll = async (name) => {
        const pages = browser.contexts().flatMap((context) => context.pages());
        await Promise.all(pages.map((page, i) => screenshot(page, `${name} ${i}`)));
    };
    const closeAll = () => Promise.all(browser.contexts().map((context) => context.close()));
    return { open, picture, pictureAll, closeAll, faults, stop: () => browser.close() };
}

/** A cluster and a browser for the tests of a file. A fault of a page fails its test; of a test that fails, what its pages show is kept. */
export function useStage(count, options = {}) {
    const stage = {};
    before(async () => {
        stage.cluster = await startCluster(count, options);
        stage.browser = await startBrowser();
    });
    afterEach(async ({ passed, name }) => {
        if (passed === false) {
            await stage.browser?.pictureAll(`failed: ${name}`);
        }
        await stage.browser?.closeAll();
        assert.deepEqual(stage.browser.faults.splice(0), []);
    });
    after(async () => {
        await stage.browser?.stop();
        stage.cluster?.stop();
    });
    return stage;
}
