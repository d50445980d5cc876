// The Explorer's export.

import type { Series } from "../../components/history/api";
import { csvField } from "../../csv";
import { download } from "../../dom";

/** Saves series with the same columns as `peermon history --csv`. */
export function downloadCsv(series: Series[]): void {
  const rows = series.flatMap(({ node, metric, labels, points }) => {
    const name = [node, metric, JSON.stringify(labels)].map(csvField).join(",");
    return points.map(([time, value]) => `${time},${name},${value}\n`);
  });
  download("peermon-history.csv", `time,node,metric,labels,value\n${rows.join("")}`);
}
