// See story.py, two_clusters.py and unanswered.py.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Cluster } from "watertable";

const [mode, accessKey, ca, ...addresses] = process.argv.slice(2);
const cluster = new Cluster(addresses, { accessKey, ca: ca ? readFileSync(ca) : undefined });
const [source, echoes, id] = [cluster.table("source"), cluster.table("echoes"), { s: `typescript-${mode}` }];
if (mode === "put") {
  for await (const line of createInterface({ input: process.stdin })) {
    await echoes.put({ id: { s: line } });
    console.log(line);
  }
  process.exit();
}
if (mode === "unanswered") {
  const calls = { put: echoes.put({ id }), get: echoes.get({ id }), changes: source.changes().next(), consume: source.consume(id.s).next() };
  const results = await Promise.allSettled(Object.values(calls));
  Object.keys(calls).forEach((call, at) => console.log(call, results[at].reason.message));
  process.exit();
}
assert.equal(await echoes.get({ id }), undefined);
for await (const change of mode === "changes" ? source.changes() : source.consume(id.s)) {
  const { n } = change.newImage.attributes;
  if (n.n % 100 === 0) {
    await echoes.put({ id, n });
    assert.deepEqual((await echoes.get({ id })).n, n);
  }
  console.log(n.n);
}
cluster.close();
