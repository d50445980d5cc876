CREATE SCHEMA IF NOT EXISTS peermon;

CREATE TABLE IF NOT EXISTS peermon.series (
    id bigint PRIMARY KEY,
    node text NOT NULL,
    metric text NOT NULL,
    labels jsonb NOT NULL,
    unit text NOT NULL,
    kind text NOT NULL,
    -- The node, metric and labels as JSON, if they contain NUL, which the columns above cannot.
    exact_key text
);

CREATE INDEX IF NOT EXISTS series_by_metric ON peermon.series (metric, node);

CREATE TABLE IF NOT EXISTS peermon.points (
    id bigint NOT NULL,
    time timestamptz NOT NULL,
    -- NULL marks the end of the series.
    value double precision,
    -- The first four bytes of the ID of the node that recorded the sample.
    recorder integer NOT NULL,
    PRIMARY KEY (id, time)
);

CREATE TABLE IF NOT EXISTS peermon.events (
    id bigint NOT NULL,
    time timestamptz NOT NULL,
    node text NOT NULL,
    kind text NOT NULL,
    message text NOT NULL,
    data json NOT NULL,
    PRIMARY KEY (time, id)
);

CREATE OR REPLACE VIEW peermon.samples AS
SELECT time, node, metric, labels, value FROM peermon.points JOIN peermon.series USING (id)
WHERE value IS NOT NULL;
