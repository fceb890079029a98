"""Terraform's AWS provider, in OpenTofu, with the provider block of the manual."""

import os
import re
import subprocess

import pytest
from archiving import ROOT

TABLE = """
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

resource "aws_dynamodb_table" "orders" {
  name         = "orders"
  billing_mode = "PAY_PER_REQUEST"
  hash_key     = "id"
  attribute {
    name = "id"
    type = "S"
  }
  point_in_time_recovery {
    enabled                 = true
    recovery_period_in_days = 7
  }
}

resource "aws_dynamodb_table_export" "orders" {
  table_arn = aws_dynamodb_table.orders.arn
  s3_bucket = "files"
}
"""


def test_a_table_with_recovery_is_applied_and_plans_no_change(node, tmp_path):
    plugins = sorted(ROOT.glob("target/tools/terraform-provider-aws-*/plugins"))
    if not plugins:
        pytest.fail("the provider is not below target/tools: .ci/run installs it")
    [provider] = re.findall(r"```hcl\n(.*?)```", (ROOT / "docs" / "compatibility.md").read_text(), re.DOTALL)
    (tmp_path / "main.tf").write_text(provider.replace("127.0.0.1:8000", node.address) + TABLE)

    def tofu(*words):
        env = os.environ | {"CHECKPOINT_DISABLE": "1"}
        done = subprocess.run(["tofu", *words, "-no-color"], cwd=tmp_path, env=env, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr

    tofu("init", f"-plugin-dir={plugins[-1]}")
    tofu("apply", "-auto-approve")
    assert node.json("backup", "list", "orders")["windows"][0]["periodMs"] == 7 * 24 * 3600 * 1000
    tofu("plan", "-detailed-exitcode")
    tofu("destroy", "-auto-approve")
    assert not node.exists("orders")
