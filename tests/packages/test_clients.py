"""The clients' packages, as `deploy/package clients` builds them, in the projects that people have."""

import json
import sys

import pytest
from harness.installed import build_package, call
from harness.served import Served

PROGRAM = """
import { Cluster } from "watertable";
import { Client, Decimal, Transaction } from "watertable/client";
import { ItemsDefinition } from "watertable/v1/items";

interface Order {
    readonly id: string;
    tags: readonly string[];
    cents: number;
}

async function main(): Promise<void> {
    const client = new Client(process.argv[2]);
    const order: Order = { id: process.argv[3], tags: ["new"], cents: 5 };
    await client.table("orders").put(order);
    await client.commit(new Transaction().put("orders", order));
    const orders = client.table<Order>("orders");
    // @ts-expect-error: an attribute is missing
    void (() => orders.put({ id: "a" }));
    const found: Order | undefined = await orders.get({ id: order.id });
    const aborted = await orders.get({ id: order.id }, { signal: AbortSignal.abort() }).catch((error) => error.name);
    const exact = new Decimal("0.1000000000000000000001");
    let sum: string;
    try {
        sum = String((exact as unknown as number) + 1);
    } catch (error) {
        sum = (error as Error).name;
    }
    const misnamed = { names: {}, conditionExpression: "attribute_not_exists(id)" };
    const refused = await orders.put(order, misnamed).catch((error) => error.name);
    const reversed = { names: {}, ScanIndexForward: false };
    const unordered = await orders.get({ id: order.id }, reversed).catch((error) => error.name);
    const results = [found?.cents, aborted, refused, unordered, sum];
    console.log(JSON.stringify([...results, `${exact}`, typeof Cluster, ItemsDefinition.name]));
    client.close();
}
main();
"""


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dist")
    build_package("clients", folder)
    return folder


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as node:
        node.run("table", "create", "orders", "--key", "id:S")
        yield node


@pytest.fixture(scope="module")
def project(dist, tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    (folder / "package.json").write_text("{}")
    packages = [*dist.glob("*.tgz"), "typescript@7.1.2", "typescript-5@npm:typescript@5.9.3", "@types/node@26.6.13"]
    call("npm", "install", "--no-audit", "--no-fund", "--no-update-notifier", "--ignore-scripts", *packages, cwd=folder)
    return folder


@pytest.mark.parametrize(
    ("compiler", "source", "output", "module"),
    [
        ("typescript", "esm.mts", "esm.mjs", "nodenext"),
        ("typescript", "common.cts", "common.cjs", "node16"),
        # With this module, TypeScript 5 ignores a package's `exports`.
        ("typescript-5", "old.ts", "old.js", "commonjs"),
    ],
)
def test_typescript_compiles_and_runs_with_each_kind_of_module(project, node, compiler, source, output, module):
    (project / source).write_text(PROGRAM)
    options = ["--strict", "--target", "es2022", "--module", module, "--types", "node"]
    call("node", project / "node_modules" / compiler / "bin" / "tsc", *options, source, cwd=project)
    printed = json.loads(call("node", output, node.address, module, cwd=project))
    assert printed == [5, "AbortError", *["TypeError"] * 3, "0.1000000000000000000001", "function", "Items"]


def test_the_wheel_has_the_client_and_its_generated_code(dist, node, tmp_path):
    call(sys.executable, "-m", "venv", tmp_path)
    call(tmp_path / "bin" / "pip", "install", "--disable-pip-version-check", *dist.glob("*.whl"))
    script = f"from watertable.client import Client; print(Client('{node.address}').list_tables())"
    assert "orders" in call(tmp_path / "bin" / "python", "-c", script)
