"""A link of limited speed on the loopback address, in front of one port."""

import contextlib
import socket
import threading
import time

# The connections take turns in pieces of this size.
PIECE_BYTES = 16 * 1024
# A thread that wakes late may make up for this much time.
BURST_SECONDS = 0.02


class NarrowLink:
    """All connections share its speed towards the port. The way back has no limit."""

    def __init__(self, port: int, bytes_per_second: float) -> None:
        self.port = port
        self.bytes_per_second = bytes_per_second
        self.carried_bytes = 0
        self.free_at = 0.0
        self.lock = threading.Lock()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self) -> None:
        with contextlib.suppress(OSError):  # It is closed.
            while True:
                near, _ = self.listener.accept()
                threading.Thread(target=self.connect, args=[near], daemon=True).start()

    def connect(self, near: socket.socket) -> None:
        with near, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.port)) as far:
            back = threading.Thread(target=self.carry, args=[far, near, False], daemon=True)
            back.start()
            self.carry(near, far, True)
            back.join()

    def carry(self, source: socket.socket, target: socket.socket, is_limited: bool) -> None:
        with contextlib.suppress(OSError):  # An end has gone.
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while piece := source.recv(PIECE_BYTES):
                if is_limited:
                    self.wait_for_turn(len(piece))
                target.sendall(piece)
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def wait_for_turn(self, size: int) -> None:
        with self.lock:
            self.carried_bytes += size
            self.free_at = max(self.free_at, time.monotonic() - BURST_SECONDS) + size / self.bytes_per_second
            pause = self.free_at - time.monotonic()
        if pause > 0:
            time.sleep(pause)
