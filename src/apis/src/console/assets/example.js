// Example data: the orders of a made-up tea shop. This browser tab keeps changing them, so that there is something to watch.

import { call, change, poll, settled, state } from "./cluster.js";
import { writeAll } from "./transfer.js";

const TableName = "example-orders";
const ORDERS = 12;
const EVERY_MILLIS = 600;
const CUSTOMERS = [
    ["Ada Lindgren", "Malmö", "SE"], ["Kofi Mensah", "Accra", "GH"], ["Mei Tanaka", "Kyoto", "JP"], ["Rosa Quispe", "Lima", "PE"],
    ["Noor Haddad", "Amman", "JO"], ["Finn Walsh", "Cork", "IE"], ["Priya Nair", "Kochi", "IN"],
];
const TEAS = ["assam", "chai", "jasmine", "oolong", "rooibos", "sencha"];
const STATES = ["in the cart", "paid", "packed", "shipped", "delivered"];

const pick = (choices) => choices[Math.floor(Math.random() * choices.length)];
const idOf = (number) => ({ S: `order-${1001 + number}` });

function order(number) {
    const [name, city, country] = CUSTOMERS[number % CUSTOMERS.length];
    return {
        id: idOf(number), customer: { S: name }, status: { S: pick(STATES) }, total: { N: (6 + Math.random() * 90).toFixed(2) },
        teas: { SS: [...new Set([pick(TEAS), pick(TEAS)])] }, gift: { BOOL: number % 4 === 0 },
        delivery: { M: { city: { S: city }, country: { S: country } } },
    };
}

/** Takes an order one step on. One that is delivered begins again. */
async function advance() {
    const number = Math.floor(Math.random() * ORDERS);
    const Key = { id: idOf(number) };
    const { Item: item } = await call("GetItem", { TableName, Key });
    if (!item) {
        return;
    }
    const status = STATES[(STATES.indexOf(item.status?.S) + 1) % STATES.length];
    const { total, teas } = order(number);
    const changes = { status: { S: status }, ...(STATES.indexOf(status) < 2 && { total, teas }) };
    const AttributeUpdates = Object.fromEntries(Object.entries(changes).map(([name, Value]) => [name, { Value }]));
    await call("UpdateItem", { TableName, Key, AttributeUpdates });
}

/** Creates and fills the table unless it exists, shows it, and changes it until `state.stopExample` is called. */
export async function loadExample() {
    const isNew = await call("CreateTable", {
        TableName, BillingMode: "PAY_PER_REQUEST", KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
        AttributeDefinitions: [{ AttributeName: "id", AttributeType: "S" }],
        StreamSpecification: { StreamEnabled: true, StreamViewType: "NEW_AND_OLD_IMAGES" },
    }).catch((error) => error.name !== "ResourceInUseException" && Promise.reject(error));
    await settled(TableName);
    if (isNew) {
        await writeAll(TableName, Array.from({ length: ORDERS }, (_, number) => ({ PutRequest: { Item: order(number) } })));
    }
    state.stopExample?.();
    const writing = new AbortController();
    const stopExample = () => {
        writing.abort();
        change({ stopExample: null });
    };
    change({ stopExample });
    poll(writing.signal, EVERY_MILLIS, advance, (error) => error.status === 400 && error.name !== "ThrottlingException" && stopExample());
    location.hash = `#/tables/${TableName}?sort=id`;
}
