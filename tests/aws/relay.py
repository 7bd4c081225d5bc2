"""A port on loopback that passes requests on to the cloud, and can lose their replies."""

import http.client
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit


class Relay(ThreadingHTTPServer):
    """With `lossy`, the first reply to each change is lost, after the cloud has made the change."""

    def __init__(self, connect, port=0, lossy=False):
        super().__init__(("127.0.0.1", port), Handler)
        self.connect, self.lossy, self.lost = connect, lossy, set()
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    @classmethod
    def losing_replies_of(cls, endpoint):
        url = urlsplit(endpoint)
        return cls(lambda: socket.create_connection((url.hostname, url.port)), lossy=True)

    def loses(self, headers, body):
        action = parse_qs(body.decode()).get("Action", ["Get"])[0]
        call = headers["amz-sdk-invocation-id"]
        if not self.lossy or action.startswith(("Describe", "Get")) or call in self.lost:
            return False
        self.lost.add(call)
        return True


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        cloud = http.client.HTTPConnection("cloud")
        try:
            cloud.sock = self.server.connect()
            cloud.request("POST", self.path, body, dict(self.headers))
            reply = cloud.getresponse()
            content = reply.read()
        except (OSError, http.client.HTTPException):
            # The caller sees what it would see of a controller that is killed.
            self.close_connection = True
            return
        finally:
            cloud.close()
        if reply.status == 200 and self.server.loses(self.headers, body):
            self.close_connection = True
            return
        self.send_response_only(reply.status)
        for name, value in reply.getheaders():
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)
