// The series of one subscription that have a value now, with their recent values.

import type { Stream } from "../../api/types";

type Update = Stream["watch"];
type Sample = Update["samples"][number];

export interface Row {
  latest: Sample;
  receivedAt: number;
  /** Null marks a gap or a value that is not finite. */
  values: (number | null)[];
}

export const ROWS_MAX = 200;
export const VALUES_MAX = 60;
const NO_VALUE = "No series has a value now. A row appears as soon as one does.";

const keyOf = ({ metric, node, labels }: Pick<Sample, "metric" | "node" | "labels">) =>
  JSON.stringify([metric, node, labels]);

export class Received {
  rows = new Map<string, Row>();
  /** The latest notice of each node. */
  notices = new Map<string, string>();
  /** What to say if there are no rows. */
  whyEmpty = "Waiting for samples…";
  truncated = false;
  private noMatch: string | undefined;

  add({ notices, samples, ended = [] }: Update) {
    for (const { event, node, message } of notices) {
      if (event === "changed") this.rows.clear();
      else if (event === "no_match") this.noMatch = message;
      else this.notices.set(node, message);

      for (const row of this.rows.values())
        if (event === "gap" && row.latest.node === node) row.values.push(null);
    }

    for (const latest of samples) {
      const previous = this.rows.get(keyOf(latest))?.values;
      if (!previous && this.rows.size >= ROWS_MAX) {
        this.truncated = true;
      } else {
        const value = typeof latest.value === "number" ? latest.value : null;
        const values = [...(previous ?? []), value].slice(-VALUES_MAX);
        this.rows.set(keyOf(latest), { latest, values, receivedAt: Date.now() });
      }
    }
    for (const series of ended) this.rows.delete(keyOf(series));

    if (samples.length > 0) this.noMatch = undefined;
    this.whyEmpty = this.noMatch ?? NO_VALUE;
  }
}
