"""Accepts alerts and heartbeats, and prints them."""

from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        print(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
        self.send_response(204)
        self.end_headers()

    do_GET = do_POST


HTTPServer(("10.0.0.1", 8065), Handler).serve_forever()
