"""The guide of docs/templates.md, followed literally. Only addresses are replaced."""

import os

from harness.guides import follow_guide


def test_a_sam_project_runs_with_its_functions_in_the_real_emulator(tmp_path):
    programs = {"aws-lambda-rie": os.environ["WATERTABLE_EMULATOR"]}
    output = follow_guide("templates.md", "A SAM project on a laptop", tmp_path, programs=programs)
    assert "ada has spent 30" in output
