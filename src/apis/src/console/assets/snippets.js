// A request as code, to be copied into a program or a terminal.

import { openDialog, segmented } from "./dialog.js";
import { copyable, el } from "./dom.js";
import { raw, write, writeLine } from "./json.js";

/** A request with the literals of a language for booleans and for binary data. */
const translated = (request, ofBoolean, ofBinary) => JSON.parse(JSON.stringify(request), (name, value) =>
    (typeof value === "boolean" ? raw(ofBoolean(value)) : name === "B" ? raw(ofBinary(value)) : value));

function boto3(operation, request) {
    const members = translated(request, (is) => (is ? "True" : "False"), (text) => `base64.b64decode("${text}")`);
    const lines = Object.entries(members).map(([name, value]) => `    ${name}=${writeLine(value)},\n`).join("");
    return `${lines.includes("base64.") ? "import base64\n" : ""}import boto3

db = boto3.client("dynamodb", endpoint_url="${location.origin}", region_name="us-east-1")
pages = db.get_paginator("${operation.toLowerCase()}").paginate(\n${lines})
for item in pages.search("Items"):
    print(item)`;
}

const javascript = (operation, request) => `// node items.mjs
import { DynamoDBClient, paginate${operation} } from "@aws-sdk/client-dynamodb";

const client = new DynamoDBClient({ endpoint: "${location.origin}", region: "us-east-1" });
const request = ${write(translated(request, String, (text) => `Buffer.from("${text}", "base64")`))};
for await (const page of paginate${operation}({ client }, request)) {
  console.dir(page.Items, { depth: null });
}`;

function shell(operation, request) {
    const quoted = (value) => `'${(typeof value === "string" ? value : JSON.stringify(value)).replaceAll("'", "'\\''")}'`;
    const options = Object.entries(request).filter(([, value]) => value !== undefined).map(([name, value]) => {
        const option = name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
        return value === false ? `--no${option}` : `-${option} ${quoted(value)}`;
    });
    return [`aws dynamodb ${operation.toLowerCase()} --endpoint-url ${location.origin} --region us-east-1`, ...options].join(" \\\n  ");
}

const LANGUAGES = { boto3, JavaScript: javascript, "AWS CLI": shell };

export function showSnippets(operation, request, isSorted) {
    const code = el("div.snippet");
    const show = (language) => code.replaceChildren(copyable(LANGUAGES[language](operation, request)));
    show("boto3");
    openDialog(`This ${operation.toLowerCase()} as code`, el("div.body",
        segmented("language", "Language", Object.keys(LANGUAGES).map((name) => [name, name]), "boto3", show), code,
        !isSorted && el("p.caution", "This page sorts the items itself. The code gets them unsorted."),
        el("p.hint", "It takes the access key from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A cluster without keys accepts any.")),
    { wide: true });
}
