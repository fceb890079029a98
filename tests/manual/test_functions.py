"""The guide of docs/functions.md, followed literally. Only addresses are replaced."""

from harness.guides import follow_guide
from harness.nodes import reserve_port


def test_a_sam_project_with_python_and_node_runs_after_one_command(tmp_path):
    port = reserve_port()
    replacements = {"watertable dev ": f"watertable dev --port {port} "}
    endpoint = f"http://127.0.0.1:{port}"
    output = follow_guide("functions.md", "A project", tmp_path, replacements, WATERTABLE_ENDPOINT=endpoint)
    assert "| ada has spent 30" in output
