# A media server, and a server that stands in for the router, ntfy and the heartbeat service.

form_cluster "${nodes[@]}"
ssh server systemd-run --quiet /usr/bin/python3 -m http.server --directory /srv 8096
cat >/srv/recorder.py <<'END'
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Recorder(BaseHTTPRequestHandler):
    def record(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with open("/var/log/requests", "a") as log:
            print(self.command, self.headers["Host"], body, file=log)
        self.send_response(200)
        self.end_headers()

    do_GET = do_POST = record


ThreadingHTTPServer(("", 80), Recorder).serve_forever()
END
systemd-run --quiet /usr/bin/python3 /srv/recorder.py
repeat_until '' ': </dev/tcp/router/80'
