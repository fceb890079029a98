"""Disks that hang and links that are cut, for the nodes of a cluster."""

import os
import pathlib
import shutil
import socket
import subprocess
import sys

from harness.load.programs import UsageError

FOR_EVER_MS = 10**9


def enter_own_network():
    """Goes on in a network namespace that has only a loopback interface. So no rule touches the machine's network."""
    if missing := [program for program in ("unshare", "ip", "nft") if not shutil.which(program)]:
        raise UsageError(f"these programs are missing: {', '.join(missing)}")
    if not os.environ.get("HAS_OWN_NETWORK"):
        unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
        if subprocess.run([*unshare, "true"]).returncode != 0:
            raise UsageError("this machine gives no network namespace")
        os.execvpe("unshare", [*unshare, sys.executable, *sys.argv], os.environ | {"HAS_OWN_NETWORK": "1"})
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        raise UsageError("the network namespace has other interfaces than loopback")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def preload(nodes, folder):
    """Prepares nodes for faults, before they start."""
    library = folder / "faults.so"
    subprocess.run(["cc", "-shared", "-fPIC", pathlib.Path(__file__).with_name("faults.c"), "-o", library], check=True)
    for node in nodes:
        node.variables = {
            "LD_PRELOAD": str(library),
            "SYNC_DELAY_FILE": str(folder / f"delay{node.number}"),
            "PACKET_MARK": str(node.number),
        }


def delay_syncs(node, milliseconds, paths_with="/"):
    file = pathlib.Path(node.variables["SYNC_DELAY_FILE"])
    fresh = file.with_suffix(".new")
    fresh.write_text(f"{milliseconds} {paths_with}")
    fresh.replace(file)


def cut_links(pairs):
    """Drops the packets between each pair of nodes, and no others. Call `enter_own_network` first."""
    assert os.environ.get("HAS_OWN_NETWORK")
    lines = ["flush ruleset", "add table ip faults", "add chain ip faults links { type filter hook input priority 0; }"]
    for one, other in pairs:
        for caller, called in ((one, other), (other, one)):
            port = called.address.rpartition(":")[2]
            lines.append(f"add rule ip faults links meta mark {caller.number} tcp dport {port} drop")
    subprocess.run(["nft", "--file", "-"], input="\n".join(lines), text=True, check=True)
