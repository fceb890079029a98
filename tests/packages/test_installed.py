"""The packages for pip and npm, installed in empty folders. tests/manual/test_in_tests.py follows their guide."""

import urllib.request

import pytest
from harness.installed import call, install_npm_package, install_wheel
from harness.nodes import until


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    return install_wheel(tmp_path_factory.mktemp("python"))


def test_the_wheel_installs_the_program(python):
    assert "watertable 0." in call(python.with_name("watertable"), "--version")


def test_the_npm_package_installs_the_program(tmp_path, tmp_path_factory):
    install_npm_package(tmp_path, tmp_path_factory.mktemp("dist"))
    assert "watertable 0." in call(tmp_path / "node_modules" / ".bin" / "watertable", "--version")


def test_a_node_ends_with_its_parent(python):
    script = "import os, watertable_server\nprint(watertable_server.Node().endpoint, flush=True)\nos._exit(0)"
    url = call(python, "-c", script).strip()

    def is_gone():
        try:
            urllib.request.urlopen(f"{url}/ready").close()
        except OSError:
            return True

    until("the node has ended", is_gone)
