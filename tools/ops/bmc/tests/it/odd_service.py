"""A Redfish service with habits that sushy-emulator lacks. The file `habit` names the current one."""

import json
import pathlib
import ssl
from http.server import BaseHTTPRequestHandler, HTTPServer

SYSTEM = "/redfish/v1/Systems/1"


class Handler(BaseHTTPRequestHandler):
    def answer(self, status, body=None, **headers):
        data = json.dumps(body).encode()
        self.send_response(status)
        for name, value in {"Content-Length": len(data), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data)

    def respond(self):
        habit = pathlib.Path("habit").read_text()
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if habit == "no redfish":
            self.answer(404)
        elif habit == "busy once":
            pathlib.Path("habit").write_text("")
            self.answer(503)
        elif habit == "sends elsewhere":
            self.answer(307, Location="https://127.0.0.2" + self.path)
        elif habit == "quotes the login":
            details = [{"Message": "c0rrect-h0rse in " + self.headers["Authorization"]}]
            self.answer(500, {"error": {"message": "See ExtendedInfo", "@Message.ExtendedInfo": details}})
        elif not self.path.endswith("/"):
            self.answer(308, Location=self.path + "/")
        elif self.command == "GET":
            reset = {"#ComputerSystem.Reset": {"target": SYSTEM + "/Reset"}}
            self.answer(200, {"PowerState": "PoweringOff", "Actions": reset}, ETag='W/"1"')
        elif self.command == "POST":
            self.answer(403)
        else:
            with open("patches", "a") as patches:
                print(self.headers["If-Match"], body, file=patches)
            self.answer(200 if self.headers["If-Match"] == "*" else 412)

    do_GET = do_PATCH = do_POST = respond


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("cert.pem", "key.pem")
server = HTTPServer(("127.0.0.1", 443), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
