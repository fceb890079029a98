// Prints the names of the tables, through a generated stub. Arguments: the access key, the authority's file, the address.

import { readFileSync } from "node:fs";
import { Cluster } from "watertable";
import { TablesDefinition } from "watertable/v1/tables";

const [accessKey, ca, address] = process.argv.slice(2);
const cluster = new Cluster([address], { accessKey, ca: readFileSync(ca) });
const { tableNames } = await cluster.client(TablesDefinition).listTables({});
process.stdout.write(`${tableNames.join(" ")}\n`);
cluster.close();
