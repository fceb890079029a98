"""moto, as a DynamoDB and a KMS that are not ours."""

import contextlib
import logging

from moto.server import ThreadedMotoServer

from harness.nodes import reserve_port


@contextlib.contextmanager
def moto_server(port=None):
    """Runs moto in a thread, and yields its URL."""
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    port = port or reserve_port()
    server = ThreadedMotoServer("127.0.0.1", port, verbose=False)
    server.start()
    try:
        yield f"http://127.0.0.1:{port}"
    finally:
        server.stop()
