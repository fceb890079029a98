"""Packs a program and `watertable_server` as a wheel: build.py PROGRAM VERSION FOLDER

Source: Python Packaging User Guide, "Binary distribution format"."""

import base64
import hashlib
import pathlib
import platform
import subprocess
import sys
import zipfile

HERE = pathlib.Path(__file__).parent


def platforms(program: str) -> list[str]:
    machine = platform.machine()
    if sys.platform == "darwin":
        return [f"macosx_11_0_{machine}"]
    dynamic = subprocess.run(["readelf", "--dynamic", program], capture_output=True, check=True).stdout
    # Only a static program runs with any C library.
    return [f"linux_{machine}"] if b"NEEDED" in dynamic else [f"manylinux_2_17_{machine}", f"musllinux_1_1_{machine}"]


def main(program: str, version: str, folder: str) -> None:
    name, tags = f"watertable_server-{version}", platforms(program)
    texts = {
        "METADATA": f"Metadata-Version: 2.4\nName: watertable-server\nVersion: {version}\nRequires-Python: >=3.10\n"
        "Summary: An open, self-hosted DynamoDB with streams and triggers, and a plugin for pytest\n"
        "License-Expression: Apache-2.0\nLicense-File: LICENSE\n",
        "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: false\n" + "".join(f"Tag: py3-none-{tag}\n" for tag in tags),
        "entry_points.txt": "[pytest11]\nwatertable = watertable_server.pytest_plugin\n",
        "licenses/LICENSE": (HERE / "../../LICENSE").read_text(),
    }
    modules = [file for file in sorted((HERE / "watertable_server").iterdir()) if file.is_file()]
    files = {f"watertable_server/{file.name}": file.read_bytes() for file in modules}
    files[f"{name}.data/scripts/watertable"] = pathlib.Path(program).read_bytes()
    files |= {f"{name}.dist-info/{path}": text.encode() for path, text in texts.items()}
    record = f"{name}.dist-info/RECORD,,\n"
    for path, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        record += f"{path},sha256={digest},{len(content)}\n"
    files[f"{name}.dist-info/RECORD"] = record.encode()
    with zipfile.ZipFile(f"{folder}/{name}-py3-none-{'.'.join(tags)}.whl", "w") as wheel:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (0o100755 if "/scripts/" in path else 0o100644) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)


main(*sys.argv[1:])
