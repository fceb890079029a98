// Runs one handler of test_handlers.py, and prints the error with which `process` ends.

import { Client } from "watertable/client";

const [address, name] = process.argv.slice(2);
const cases = {
    promises: [(batch) => batch.changes.map(async (change) => change.key), {}],
    generator: [
        function* (batch) {
            yield batch;
        },
        {},
    ],
    copy: [(batch) => batch.changes.length, { start: "snapshot" }],
    timeout: [() => Promise.reject(new Error("it never succeeds")), { signal: AbortSignal.timeout(500) }],
};
const [handler, options] = cases[name];
const client = new Client(address);
await client
    .table("jobs")
    .process(name, handler, { ...options, untilIdle: true })
    .catch((error) => console.log(`${error.name}: ${error.message}`));
client.close();
