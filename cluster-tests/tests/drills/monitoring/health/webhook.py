"""A webhook that prints the bodies that it gets. Arguments: certificates, key."""

import http.server
import ssl
import sys


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers["content-length"])).decode(), flush=True)
        self.send_response(204)
        self.end_headers()


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(*sys.argv[1:])
server = http.server.HTTPServer(("", 443), Receiver)
server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
