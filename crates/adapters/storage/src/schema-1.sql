CREATE TABLE series (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    metric TEXT NOT NULL,
    target TEXT NOT NULL,
    labels TEXT NOT NULL,       -- JSON object
    origin TEXT NOT NULL,       -- empty, or the node that a replica came from
    type TEXT NOT NULL,         -- JSON array: unit and kind
    last_day INTEGER NOT NULL,  -- of a recent sample, in days since the Unix epoch
    UNIQUE (metric, target, labels, origin)
);
CREATE INDEX series_by_day ON series (last_day);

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
    checksum INTEGER NOT NULL,  -- CRC-32 of data
    data BLOB NOT NULL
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
