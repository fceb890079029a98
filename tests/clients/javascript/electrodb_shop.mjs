// ElectroDB tells the story of the shop.

import { DynamoDBDocumentClient } from "@aws-sdk/lib-dynamodb";
import { Entity, Service } from "electrodb";
import { shop } from "./shop.mjs";

const text = { type: "string" };
const at = (index, pk, sk, collection) => ({
  index,
  collection,
  pk: { field: index ? `${index}pk` : "pk", composite: pk },
  sk: { field: index ? `${index}sk` : "sk", composite: sk },
});

function open(table, client) {
  const model = (entity) => ({ entity, version: "1", service: "shop" });
  const options = { client: DynamoDBDocumentClient.from(client), table };
  const Customer = new Entity({
    model: model("customer"),
    attributes: { id: text, address: text, name: text },
    indexes: { own: at(undefined, ["id"], []), byAddress: at("gsi1", ["address"], []) },
  });
  const Order = new Entity({
    model: model("order"),
    attributes: { customer: text, number: text, state: text, total: { type: "number" } },
    indexes: { own: at(undefined, ["customer"], ["number"]), byState: at("gsi2", ["state"], ["number"]) },
  });
  const { entities } = new Service({ customers: Customer, orders: Order }, options);
  const { customers, orders } = entities;
  return {
    addCustomer: (customer) => customers.put(customer).go(),
    addOrder: (order) => orders.put(order).go(),
    customerAt: async (address) => (await customers.query.byAddress({ address }).go()).data[0],
    ordersOf: async (customer, from, to) =>
      (await orders.query.own({ customer }).between({ number: from }, { number: to }).go({ pages: "all" })).data,
    ordersIn: async (state) => (await orders.query.byState({ state }).go({ limit: 7, pages: "all" })).data,
    send: ({ customer, number }) => orders.patch({ customer, number }).set({ state: "sent" }).composite({ number }).go(),
    remove: ({ customer, number }) => orders.delete({ customer, number }).go(),
  };
}

await shop("electro", open);
