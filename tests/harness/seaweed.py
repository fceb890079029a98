"""SeaweedFS, as an S3 server on the loopback address."""

import json
import os
import subprocess

import boto3
import botocore.config
import botocore.exceptions

from harness.nodes import reserve_ports, until

PORTS = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
NOT_YET = (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError)


class Seaweed:
    def __init__(self, folder):
        folder.mkdir()
        keys = {"accessKey": os.environ["AWS_ACCESS_KEY_ID"], "secretKey": os.environ["AWS_SECRET_ACCESS_KEY"]}
        identity = {"name": "tests", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        ports = reserve_ports(len(PORTS))
        self.folder, self.endpoint, self.process = folder, f"http://127.0.0.1:{ports[0]}", None
        self.command = ["weed", "server", "-s3", f"-dir={folder}", f"-s3.config={folder}/s3.json"]
        self.command += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0"]
        self.command += ["-master.volumeSizeLimitMB=1024", "-volume.max=30", "-volume.minFreeSpace=100MiB"]
        self.command += [f"-{name}={port}" for name, port in zip(PORTS, ports, strict=True)]
        config = botocore.config.Config(retries={"total_max_attempts": 1}, read_timeout=5)
        self.s3 = boto3.client("s3", endpoint_url=self.endpoint, config=config)

    def __enter__(self):
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(self.command, cwd=self.folder, stdout=log, stderr=log)
        until("the store takes objects", self.is_ready)
        return self

    def __exit__(self, *_):
        self.kill()

    def is_ready(self):
        assert self.process.poll() is None, (self.folder / "log").read_text()[-2000:]
        try:
            if not self.s3.list_buckets()["Buckets"]:
                self.s3.create_bucket(Bucket="backups")
            return self.s3.put_object(Bucket="backups", Key="ready", Body=b"x" * 5000)
        except NOT_YET:
            return False

    def kill(self):
        self.process.kill()
        self.process.wait()

    def keys(self, prefix):
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket="backups", Prefix=prefix)
        return [it["Key"] for page in pages for it in page.get("Contents", [])]
