"""Decodes OTLP requests with the official message definitions and appends them to otlp.jsonl."""

import json
import math
import signal
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.metrics.v1.metrics_pb2 import DataPointFlags


def value(point):
    """Returns the value in the form that the command writer uses."""
    if point.flags & DataPointFlags.DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK:
        return "stale"
    number = getattr(point, point.WhichOneof("value"))
    if math.isnan(number):
        return "NaN"
    return {math.inf: "+Inf", -math.inf: "-Inf"}.get(number, number)


def samples(request):
    for resource in request.resource_metrics:
        attributes = {a.key: a.value.string_value for a in resource.resource.attributes}
        for metric in resource.scope_metrics[0].metrics:
            for point in getattr(metric, metric.WhichOneof("data")).data_points:
                yield {
                    "node": attributes["service.instance.id"],
                    "job": attributes["service.name"],
                    "metric": metric.name,
                    "labels": {a.key: a.value.string_value for a in point.attributes},
                    "time": point.time_unix_nano / 10**9,
                    "value": value(point),
                    "counter": metric.sum.is_monotonic and metric.sum.aggregation_temporality == 2,
                }


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        assert self.headers["Authorization"] == "Bearer t0ken"
        body = self.rfile.read(int(self.headers["Content-Length"]))
        with open("otlp.jsonl", "a") as file:
            for sample in samples(ExportMetricsServiceRequest.FromString(body)):
                print(json.dumps(sample), file=file)
        self.send_response_only(200)
        self.end_headers()


# A shell starts background jobs with SIGINT ignored, and the test stops this server with it.
signal.signal(signal.SIGINT, signal.default_int_handler)
with suppress(KeyboardInterrupt):
    HTTPServer(("127.0.0.1", 4318), Handler).serve_forever()
