// Column definitions for the node table and the heat map. Names match those of `peermon top`.

import { THRESHOLDS, type Trouble, troubleAt } from "../thresholds";
import * as u from "../units";
import { clamp, LEVELS, loadLevel, memoryUsed, pressure, type TraceName, traffic } from "./levels";
import type { Node } from "./store";

export interface Column {
  name: string;
  title: string;
  help: string;
  /** Whether the column is shown by default. */
  isDefault: boolean;
  /** Width of the text in pixels. */
  width: number;
  /** Narrow screens drop the columns with the lowest priority first. */
  priority: number;
  /** The sparkline to draw beside the value. */
  trace?: TraceName;
  /** Returns the sort key. */
  value: (n: Node) => number | string | null;
  text: (n: Node) => string;
  /** Returns the value scaled to the range 0 to 1. */
  level?: (n: Node) => number | null;
  /** Set for ages, which keep advancing between updates. */
  clock?: boolean;
}

function textColumn(
  name: string,
  title: string,
  help: string,
  isDefault: boolean,
  width: number,
  priority: number,
  value: (n: Node) => string,
): Column {
  return {
    name,
    title,
    help,
    isDefault,
    width,
    priority,
    value: (n) => value(n) || null,
    text: (n) => value(n),
  };
}

function ratioColumn(
  name: string,
  title: string,
  help: string,
  isDefault: boolean,
  priority: number,
  value: (n: Node) => number | null,
  trace?: TraceName,
): Column {
  const column: Column = {
    name,
    title,
    help,
    isDefault,
    width: 62,
    priority,
    value,
    text: (n) => u.optional(value(n), u.percent),
    level: (n) => clamp(value(n)),
  };
  return trace ? { ...column, trace } : column;
}

function numberColumn(
  name: string,
  title: string,
  help: string,
  isDefault: boolean,
  width: number,
  priority: number,
  value: (n: Node) => number | null,
  format: (v: number) => string,
): Column {
  return {
    name,
    title,
    help,
    isDefault,
    width,
    priority,
    value,
    text: (n) => u.optional(value(n), format),
  };
}

export const COLUMNS: Column[] = [
  textColumn("name", "Name", "Node name", true, 150, 255, (n) => n.view.name),
  textColumn("state", "State", "Membership state", true, 84, 190, (n) => n.view.state),
  textColumn("zone", "Zone", "Zone name", false, 96, 120, (n) => n.view.zone),
  ratioColumn("cpu", "CPU", "CPU utilisation", true, 250, (n) => n.vital("cpu.busy"), "cpu"),
  ratioColumn("mem", "Memory", "Memory in use", true, 245, memoryUsed, "mem"),
  numberColumn(
    "avail",
    "Available",
    "Memory available to new programs",
    true,
    84,
    210,
    (n) => n.vital("mem.available"),
    u.bytes,
  ),
  {
    ...numberColumn(
      "load",
      "Load",
      "1-minute load average",
      true,
      58,
      240,
      (n) => n.vital("load.1"),
      u.number,
    ),
    level: (n) => clamp(loadLevel(n)),
  },
  numberColumn(
    "cpus",
    "CPUs",
    "Logical CPUs (hardware threads)",
    true,
    70,
    200,
    (n) => n.fact("cpu.threads"),
    u.integer,
  ),
  {
    ...numberColumn(
      "net",
      "Network",
      "Bytes received and sent per second",
      true,
      84,
      230,
      traffic,
      u.vitalRate,
    ),
    trace: "net",
    level: LEVELS.net,
  },
  numberColumn(
    "rx",
    "Received",
    "Bytes received per second",
    false,
    84,
    100,
    (n) => n.vital("net.rx.rate"),
    u.vitalRate,
  ),
  numberColumn(
    "tx",
    "Sent",
    "Bytes sent per second",
    false,
    84,
    99,
    (n) => n.vital("net.tx.rate"),
    u.vitalRate,
  ),
  ratioColumn(
    "press",
    "Pressure",
    "Highest of CPU, memory and I/O pressure (PSI)",
    true,
    215,
    pressure,
    "press",
  ),
  ratioColumn(
    "fs",
    "Fullest FS",
    "Usage of the fullest file system, by space or inodes",
    true,
    232,
    (n) => n.vital("fs.used.max"),
  ),
  ratioColumn("io", "Disk I/O", "Time the busiest disk spent on I/O", true, 180, (n) =>
    n.vital("disk.busy"),
  ),
  ratioColumn("iowait", "I/O wait", "CPU time spent waiting for I/O", false, 60, (n) =>
    n.vital("cpu.iowait"),
  ),
  ratioColumn(
    "gpu",
    "GPU",
    "Utilisation of the busiest GPU",
    true,
    231,
    (n) => n.vital("gpu.busy"),
    "gpu",
  ),
  ratioColumn("gpumem", "GPU mem.", "GPU memory in use", true, 170, (n) => n.vital("gpu.mem.used")),
  {
    ...numberColumn(
      "temp",
      "Temp.",
      "Highest sensor temperature, in degrees Celsius",
      false,
      62,
      90,
      (n) => n.vital("temperature.max"),
      u.celsius,
    ),
    level: (n) => {
      const t = n.vital("temperature.max");
      return t === null ? null : clamp((t - 30) / 65);
    },
  },
  numberColumn(
    "run",
    "Running",
    "Runnable processes",
    false,
    72,
    80,
    (n) => n.vital("procs.running"),
    u.integer,
  ),
  numberColumn(
    "users",
    "Users",
    "Users logged in",
    false,
    58,
    85,
    (n) => n.vital("users.logged_in"),
    u.integer,
  ),
  numberColumn(
    "swap",
    "Swap",
    "Swap space in use",
    false,
    84,
    70,
    (n) => n.vital("swap.used"),
    u.bytes,
  ),
  {
    ...ratioColumn(
      "health",
      "Health",
      "Health score from the node's self-probes",
      true,
      195,
      (n) => (n.up ? n.vital("health") : null),
    ),
    level: (n) => {
      const h = n.vital("health");
      return h === null ? null : clamp(1 - h);
    },
  },
  {
    ...numberColumn(
      "age",
      "Age",
      "Time since the last update",
      true,
      62,
      150,
      (n) => n.age(),
      u.age,
    ),
    clock: true,
  },
  {
    ...numberColumn(
      "since",
      "Since",
      "Time in the current state",
      false,
      66,
      75,
      (n) => n.since(),
      u.seconds,
    ),
    clock: true,
  },
  textColumn("version", "Version", "Daemon version", false, 78, 50, (n) =>
    n.textFact("peermon.version"),
  ),
  textColumn(
    "address",
    "Address",
    "Gossip address",
    false,
    170,
    55,
    (n) => n.view.addresses[0] ?? "",
  ),
  textColumn(
    "source",
    "Source",
    "Data source, if the values are not measured by the node",
    true,
    150,
    110,
    (n) => n.textFact("source"),
  ),
  textColumn("id", "ID", "Node ID", false, 84, 40, (n) => n.view.id.slice(0, 8)),
];

/** Returns how much trouble a column's value means. Most only show that a node is in use. */
export function columnTrouble({ name, level }: Column, n: Node): Trouble | null {
  if (!n.up) return null;
  if (name === "mem" || name === "fs") return troubleAt(level!(n), THRESHOLDS.capacity);
  if (name === "press") return troubleAt(n.vital("pressure.memory"), THRESHOLDS.memoryPressure);
  if (name === "temp") return troubleAt(n.vital("temperature.max"), THRESHOLDS.temperature);
  return name === "health" ? troubleAt(level!(n), THRESHOLDS.healthLoss) : null;
}

export const column = (name: string) => COLUMNS.find((c) => c.name === name);

/** The columns that can colour the heat map. */
export const MAP_COLUMNS = COLUMNS.filter((c) => c.level);
