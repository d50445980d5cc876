CREATE TABLE metrics (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    name TEXT NOT NULL,
    type TEXT NOT NULL,         -- JSON array: unit and kind
    UNIQUE (name, type)
);

CREATE TABLE producers (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE
);

CREATE TABLE series (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    metric INTEGER NOT NULL,
    producer INTEGER NOT NULL,
    weight INTEGER NOT NULL,    -- how much the row counts towards its producer's share
    ended INTEGER NOT NULL,     -- 0 or 1; unlike NULL in `last`, a change does not resize the row
    last INTEGER NOT NULL,      -- seconds; once the series has ended, no sample is later
    origin TEXT NOT NULL,       -- empty, or the node that a replica came from
    target TEXT NOT NULL,
    labels BLOB NOT NULL        -- a map, encoded with postcard
);
CREATE INDEX series_by_metric ON series (metric);
CREATE INDEX ended_series ON series (producer, last) WHERE ended;
CREATE TRIGGER delete_unused_metric AFTER DELETE ON series BEGIN
    DELETE FROM metrics WHERE id = old.metric
    AND NOT EXISTS (SELECT 1 FROM series WHERE metric = old.metric);
END;
CREATE TRIGGER delete_replaced_metric AFTER UPDATE OF metric ON series BEGIN
    DELETE FROM metrics WHERE id = old.metric
    AND NOT EXISTS (SELECT 1 FROM series WHERE metric = old.metric);
END;

CREATE TABLE blocks (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    width INTEGER NOT NULL,     -- milliseconds per bucket: 1000, 60000 or 3600000; 0 for the log
    live INTEGER NOT NULL,      -- 0 while the block is being written or deleted
    period INTEGER NOT NULL,    -- when writing began, in seconds
    first INTEGER NOT NULL DEFAULT 0,  -- milliseconds, like last
    last INTEGER NOT NULL DEFAULT 0,
    bytes INTEGER NOT NULL DEFAULT 0,
    parent INTEGER              -- the rollup that includes this block
);

CREATE TABLE chunks (
    id INTEGER PRIMARY KEY,     -- block << 32 | series; in the log, block << 32 | sequence
    checksum INTEGER NOT NULL,  -- CRC-32 of the whole chunk
    times INTEGER,              -- the CRC-32 of a shared time column, which precedes data
    data BLOB NOT NULL
);

CREATE TABLE time_columns (
    id INTEGER PRIMARY KEY,     -- block << 32 | CRC-32 of data
    data BLOB NOT NULL
);
CREATE TRIGGER delete_time_columns AFTER DELETE ON blocks BEGIN
    DELETE FROM time_columns WHERE id >= old.id << 32 AND id < (old.id + 1) << 32;
END;

CREATE TABLE evictions (
    width INTEGER PRIMARY KEY,
    last INTEGER NOT NULL       -- of the tier's block that the size limit deleted most recently
);

CREATE TABLE events (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    time INTEGER NOT NULL,      -- microseconds
    origin TEXT NOT NULL,
    kind TEXT NOT NULL,
    node TEXT NOT NULL,
    message TEXT NOT NULL,
    data TEXT NOT NULL          -- JSON
);
CREATE INDEX events_by_time ON events (time);

CREATE TABLE processes (
    slot INTEGER NOT NULL,      -- time / 15
    origin TEXT NOT NULL,
    time INTEGER NOT NULL,
    data BLOB NOT NULL,         -- JSON, compressed with zlib
    UNIQUE (slot, origin)
);

CREATE TABLE segments (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    origin TEXT NOT NULL,
    minutes INTEGER NOT NULL,   -- 1 for 1-minute buckets, 0 for samples
    first INTEGER NOT NULL,     -- seconds
    next INTEGER NOT NULL,      -- the first second after the segment
    data BLOB NOT NULL
);
