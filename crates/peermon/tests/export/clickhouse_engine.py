"""Serves the ClickHouse engine of the package chdb-core on port 8123, with the part of the HTTP interface that peermon uses."""

import http.server
import pathlib
import re
import signal
import urllib.parse

from chdb import session

engine = session.Session("data")


def execute(body, settings):
    engine.query(f"USE {settings.pop('database', 'default')}")
    settings.pop("wait_end_of_query", None)
    for name, value in settings.items():
        engine.query(f"SET {name} = {value}")

    if insert := re.match(rb"(INSERT INTO \w+) FORMAT (\w+)\n", body):
        pathlib.Path("rows").write_bytes(body[insert.end() :])
        body = b"%s FROM INFILE 'rows' FORMAT %s" % insert.groups()
    return engine.query(body.decode(), "TabSeparated").bytes()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        settings = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(self.path).query))
        try:
            status, response = 200, execute(body, settings)
        except RuntimeError as error:
            status, response = 500, str(error).encode()
        self.send_response(status)
        self.send_header("Content-Length", len(response))
        self.end_headers()
        self.wfile.write(response)

    def log_message(self, *_):
        pass


signal.signal(signal.SIGINT, signal.SIG_DFL)
http.server.HTTPServer(("127.0.0.1", 8123), Handler).serve_forever()
