"""A reverse proxy on the loopback address, which a test can make answer in place of the server behind it."""

import collections
import contextlib
import http.client
import http.server
import threading

Request = collections.namedtuple("Request", "method path headers size")
# How a proxy answers while it has no route to its server.
NO_ROUTE = 404


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = Request(self.command, self.path, self.headers, len(body))
        self.server.requests.append(request)
        status = self.server.refusal(request)
        if status:
            self.server.refused.append(request)
            self.send_error(status)
        else:
            self.pass_on(body)

    do_PUT = do_POST = do_DELETE = do_HEAD = do_GET

    def pass_on(self, body):
        with contextlib.closing(http.client.HTTPConnection(self.server.behind)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("connection", "transfer-encoding"):
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.read())

    def log_message(self, *_):
        pass


class Gateway(http.server.ThreadingHTTPServer):
    """`refusal` gives the status with which a request is refused, or None. A test may replace it at any time."""

    def __init__(self, behind, refusal=lambda _: None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.behind = behind
        self.refusal = refusal
        self.requests = []
        self.refused = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
