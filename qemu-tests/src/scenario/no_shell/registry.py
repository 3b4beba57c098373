"""A registry on localhost:5000 with the OCI layout `tools.oci`, and a proxy to it on port 3128."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

LAYOUT = Path("tools.oci")
MANIFEST = json.loads((LAYOUT / "index.json").read_text())["manifests"][0]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle_one_request(self) -> None:
        # Clients try TLS first.
        if self.rfile.peek(1)[:1] == b"\x16":
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            self.close_connection = True
        else:
            super().handle_one_request()

    def do_CONNECT(self) -> None:
        # The requests in the tunnel arrive on this connection.
        self.send_response(200)
        self.end_headers()

    def do_GET(self) -> None:
        digest = self.path.rpartition("/")[2] if "/blobs/" in self.path else MANIFEST["digest"]
        body = (LAYOUT / "blobs/sha256" / digest.partition(":")[2]).read_bytes()
        self.send_response(200)
        self.send_header("Content-Type", MANIFEST["mediaType"])
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


for address in [("127.0.0.1", 5000), ("10.77.0.200", 3128)]:
    threading.Thread(target=ThreadingHTTPServer(address, Handler).serve_forever).start()
