// Shows imported panels. Grafana's own library transforms, reduces and formats their results, so
// that the values are the same as there. It is large, so this module is loaded when it is needed.

import type { Answer, Frame, Panel } from "../types";
import { type Bindings, expandText } from "../variables";
import { heatMap, place, timeSeries } from "./charts";
import { configure } from "./fields";
import { toFrames } from "./frames";
import { showsPresent, viewOf } from "./options";
import { transform } from "./transform";
import { itemsOf, placeholderOf, tablesOf } from "./values";

export { ownRange, readsHistory, showsPresent } from "./options";

/** Returns what a panel shows for the answers to its queries. `times` has those of all of them. */
export async function toFrame(
  panel: Panel,
  answers: Answer[],
  times: number[],
  bindings: Bindings,
): Promise<Frame> {
  const view = viewOf(panel);
  const interpolate = (text: string) => expandText(text, bindings);
  const empty = { times, lines: [], placeholder: placeholderOf(panel) };
  if (answers.every(({ series }) => series.length === 0)) return empty;

  const transformed = await transform(toFrames(answers), view, interpolate);
  const frames = configure(transformed, panel, interpolate);
  switch (panel.type ?? "timeseries") {
    case "timeseries":
      return timeSeries(place(frames, answers, times), view);
    case "heatmap":
      return heatMap(place(frames, answers, times), view);
    case "table":
      return { ...empty, tables: tablesOf(frames, view) };
    default: {
      const filled = frames.filter(({ length }) => length > 0);
      return { ...empty, items: itemsOf(filled, panel, showsPresent(panel)) };
    }
  }
}
