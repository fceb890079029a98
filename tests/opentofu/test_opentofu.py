"""Terraform's AWS provider, in OpenTofu, with the configuration of the manual."""

import os
import re
import secrets
import subprocess

from harness.closed import Cluster
from harness.guides import follow_guide
from harness.nodes import ROOT
from harness.served import Served

CHANGES = {'"by_customer"': '"by_client"', '"NEW_IMAGE"': '"NEW_AND_OLD_IMAGES"', "= 10": "= 20", '"blue"': '"red"'}


def settings(folder):
    """Where the provider is. Nothing else is asked for it."""
    [plugins] = ROOT.glob("target/tools/terraform-provider-aws-*/plugins")
    (folder / "tofurc").write_text(f'provider_installation {{\n filesystem_mirror {{ path = "{plugins}" }}\n}}\n')
    return {"TF_CLI_CONFIG_FILE": str(folder / "tofurc"), "CHECKPOINT_DISABLE": "1"}


def test_the_guide(tmp_path):
    with Served(tmp_path / "node", "--memory") as node:
        address = {"127.0.0.1:8000": node.address}
        output = follow_guide("terraform.md", "A table with a trigger", tmp_path, address, **settings(tmp_path))
        assert "No changes" in output
        assert not node.exists("orders")


def test_apply_change_and_destroy_on_a_closed_cluster(tmp_path):
    [text] = re.findall(r"```hcl\n(.*?)```", (ROOT / "docs" / "terraform.md").read_text(), re.DOTALL)
    cluster = Cluster(tmp_path)
    try:
        (tmp_path / "archive.key").write_text(secrets.token_hex(32))
        cluster.start(3, {"--archive": tmp_path / "archive", "--archive-key": f"file:{tmp_path}/archive.key"})
        text = text.replace("http://127.0.0.1:8000", cluster.nodes[0].url)
        keys = dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), cluster.admin.split(":"), strict=True))
        env = os.environ | settings(tmp_path) | keys | {"AWS_CA_BUNDLE": str(cluster.ca)}
        env["AWS_ENDPOINT_URL"] = cluster.nodes[0].url

        def tofu(*words):
            done = subprocess.run(["tofu", *words, "-no-color"], cwd=tmp_path, env=env, capture_output=True, text=True)
            assert done.returncode == 0, done.stdout + done.stderr

        changed = text
        for old, new in CHANGES.items():
            assert old in text
            changed = changed.replace(old, new)
        for version in text, changed:
            (tmp_path / "main.tf").write_text(version)
            tofu("init")
            tofu("apply", "-auto-approve")
            tofu("plan", "-detailed-exitcode")
        assert "by_client" in str(cluster.run("table", "describe", "orders"))
        tofu("destroy", "-auto-approve")
    finally:
        cluster.end()
