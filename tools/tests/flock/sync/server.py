"""A Git server that wants a token, or with `hook` a webhook that prints what it gets."""

import base64
import http.server
import os
import subprocess
import sys
import time

ROLE, PORT, TOKEN = sys.argv[1:]
LOGIN = "Basic " + base64.b64encode(f"git:{TOKEN}".encode()).decode()


class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if ROLE == "hook":
            print(body.decode(), flush=True)
            return b"200 OK\r\nContent-Length: 0\r\n\r\n"
        if self.path.startswith("/hang"):
            time.sleep(600)
        if self.headers.get("Authorization") != LOGIN:
            return b'401 Unauthorized\r\nWWW-Authenticate: Basic realm="git"\r\n\r\n'
        path, _, query = self.path.partition("?")
        cgi = {
            "PATH": os.environ["PATH"],
            "GIT_PROJECT_ROOT": os.getcwd(),
            "GIT_HTTP_EXPORT_ALL": "1",
            "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
            "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            "REQUEST_METHOD": self.command,
            "PATH_INFO": path,
            "QUERY_STRING": query,
        }
        return b"200 OK\r\n" + subprocess.check_output(["git", "http-backend"], input=body, env=cgi)

    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 " + self.answer())

    do_POST = do_GET


# The base class looks up its own host name, and this network has no resolver.
http.server.socket.getfqdn = str
http.server.ThreadingHTTPServer(("10.77.0.254", int(PORT)), Handler).serve_forever()
