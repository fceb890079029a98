// One table: its items first, then its stream, its indexes, and where its partitions are.

import { tableBackups } from "./backups.js";
import { call, isDown, nodeLabel, poll } from "./cluster.js";
import {
    button, bytes, count, dataTable, el, facts, link, moment, pageHead, plural, problem, rate, shardName, update,
} from "./dom.js";
import { expiryPanel } from "./expiry.js";
import { indexesCard } from "./indexes.js";
import { itemsBrowser } from "./items.js";
import { VectorSearch } from "./nearest.js";
import { placementMap } from "./placement.js";
import { activityCard, settingsCard, tagsOf } from "./settings.js";
import { statementCard } from "./statement.js";
import { streamPanel } from "./streamswitch.js";
import { deleteTable, keyChips, keysOf, statusBadge } from "./tables.js";
import { vectorIndexesCard } from "./vectors.js";

const EVERY_MILLIS = 3000;

/** The part of all hashes that a partition has. */
const share = ({ firstHash, lastHash }) =>
    Number(((BigInt(lastHash) - BigInt(firstHash) + 1n) * 10_000n) >> 64n) / 100;

const isActive = ({ status }) => status === "INDEX_STATUS_ACTIVE";

const hashText = (hash) => BigInt(hash).toString(16).padStart(16, "0");

function partitionRow({ partition, term, shards, itemBytes, logBytes, load, incoming, outgoing, splitting }) {
    const node = (id) => {
        const { text, title } = nodeLabel(id);
        return el("span", { title, class: isDown(id) ? "down" : id === partition.leader ? "strong" : "muted" }, text);
    };
    const open = shards.find((shard) => shard.open);
    return {
        key: `partition-${partition.groupId}`,
        cells: [
            partition.groupId,
            el("span.mono", `${hashText(partition.firstHash)} – ${hashText(partition.lastHash)}`),
            `${share(partition)} %`, bytes(itemBytes), bytes(logBytes), rate(load),
            partition.leader === 0 ? el("span.badge.bad", "none") : node(partition.leader),
            [partition.replicas.map((id) => [node(id), " "]), incoming.length + outgoing.length > 0 && el("span.badge", "moving"),
                splitting && el("span.badge", "splitting")], term,
            open ? el("span.mono", { title: open.shardId }, shardName(open.shardId)) : "–",
        ],
    };
}

function partitionsCard({ partitions }) {
    const holders = [...new Set(partitions.flatMap(({ partition }) => partition.replicas))];
    const heads = [
        { text: "Partition", class: "num" }, "Hashes", { text: "Share", class: "num" },
        { text: "Items", class: "num" }, { text: "Log", class: "num", title: "An estimate" },
        { text: "Requests/s", class: "num", title: "Averaged over about a minute" }, "Leader", "Replicas",
        { text: "Term", class: "num" }, "Open shard",
    ];
    return el("details.card", { "data-key": "partitions" },
        el("summary", el("h2", plural(partitions.length, "partition")),
            el("span.muted", ` with replicas on ${plural(holders.length, "node")} `),
            holders.filter(isDown).map((node) => el("span.badge.bad", `node ${node}: no answer`))),
        placementMap(partitions),
        dataTable("Partitions", heads, partitions.map(partitionRow)));
}

export function tablePage({ root, signal, query, parts: [name] }) {
    const [head, stream, expiry, indexes, partitions, items, statement, end, settings] = Array.from({ length: 9 }, () => el("div"));
    const nearest = el("div");
    const vectors = el("div");
    let [streamArn, load] = [false, null];
    const [activity, backups] = [activityCard(() => streamArn, signal), tableBackups(name, signal)];
    root.append(head, items, nearest, stream, activity, statement, indexes, vectors, expiry, backups, settings, partitions, end);
    update(head, pageHead(name));
    let browser = null;
    let vectorSearch = null;
    const draw = (table) => {
        update(head, pageHead(name, facts(
            ["Status", statusBadge(table.TableStatus)], ["Key", keyChips(table)],
            ["Items", count(table.ItemCount)], ["Size", bytes(table.TableSizeBytes)], ["Requests/s", rate(load)])));
        update(end, el("section.switch-panel", el("div.grow.muted", "Created ", moment(table.CreationDateTime * 1000)),
            button("Delete table", () => deleteTable(name, () => { location.hash = "#/tables"; }), "danger")));
        update(stream, streamPanel(table, refresh));
        if (!browser && table.TableStatus !== "CREATING") {
            const types = new Map(table.AttributeDefinitions.map((one) => [one.AttributeName, one.AttributeType]));
            const known = { name, keys: keysOf(table), types, createdMs: table.CreationDateTime * 1000 };
            vectorSearch = new VectorSearch(known, signal, () => browser?.refresh());
            known.vectorSearch = vectorSearch; // for "Find similar" in the dialogs of items
            nearest.append(vectorSearch.element);
            browser = itemsBrowser(known, query, signal, () => refresh());
            items.append(browser.element);
            statement.append(statementCard({ ...known, signal, onWrite: browser.refresh }));
        }
    };
    const drawMore = ({ indexes: described, vectorIndexes = [], timeToLive }) => {
        update(expiry, expiryPanel(name, timeToLive, refresh));
        update(indexes, indexesCard(name, described, refresh));
        update(vectors, vectorIndexesCard(name, vectorIndexes, refresh));
        browser?.offer(described.filter(isActive));
        vectorSearch?.offer(vectorIndexes.filter(isActive).map(({ index }) => index));
    };
    const refresh = poll(signal, EVERY_MILLIS, async () => {
        const { Table: table } = await call("DescribeTable", { TableName: name }, signal);
        draw(table);
        const { table: details } = await call("Tables.DescribeTable", { tableName: name, measureIndexes: true }, signal);
        drawMore(details);
        streamArn = Boolean(table.StreamSpecification?.StreamEnabled) && table.LatestStreamArn;
        activity.hidden = !streamArn;
        browser?.follow(streamArn);
        const described = await call("Tables.DescribePartitions", { tableName: name }, signal);
        load = described.partitions.reduce((sum, partition) => sum + partition.load, 0);
        draw(table);
        update(partitions, partitionsCard(described));
        const tags = await tagsOf(table.TableArn, signal).catch((error) => error);
        update(settings, settingsCard(table, tags, { ...described, recordWriters: details.recordWriters }, refresh));
    }, (error) => {
        if (error.name === "ResourceNotFoundException") {
            update(head, pageHead(name));
            update(stream, problem(new Error(`There is no table ${name}.`)), el("p", link("#/tables", "All tables")));
            [expiry, indexes, vectors, partitions, items, nearest, statement, end, settings].forEach((area) => area.replaceChildren());
            activity.hidden = true;
            browser?.follow(false);
            browser = null;
            vectorSearch = null;
        } else if (!browser) {
            update(stream, problem(error));
        }
    });
}
