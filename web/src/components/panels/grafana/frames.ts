// Gives the results of queries the form that Grafana's Prometheus data source gives them.

import { type DataFrame, type Field, FieldType } from "@grafana/data";
import { toNumber } from "../../../units";
import { namer } from "../lines";
import type { Answer } from "../types";

type Series = Answer["series"][number];

export const idOf = ({ query }: Answer, index: number) =>
  query.id || String.fromCharCode(65 + index);

export function toFrames(answers: Answer[]): DataFrame[] {
  const tables = answers.filter(({ query }) => query.format === "table").length;
  return answers.flatMap((answer, index) => {
    const refId = idOf(answer, index);
    const { format } = answer.query;
    if (format === "table")
      return [tableOf(answer.series, refId, tables > 1 ? `Value #${refId}` : "Value")];
    const series = format === "heatmap" ? buckets(answer.series) : answer.series;
    return series.map((one) => seriesOf(one, answer, refId));
  });
}

const field = (name: string, type: FieldType, values: unknown[]): Field => ({
  name,
  type,
  values,
  config: {},
});

const timeField = (points: Series["points"]) =>
  field(
    "Time",
    FieldType.time,
    points.map(([time]) => time * 1000),
  );

const valueField = (name: string, points: Series["points"]) =>
  field(
    name,
    FieldType.number,
    points.map(([, value]) => value),
  );

function seriesOf({ labels, points }: Series, answer: Answer, refId: string): DataFrame {
  const value = { ...valueField(labels.__name__ ?? "Value", points), labels };
  const name = nameOf(labels, answer);
  if (name) value.config.displayNameFromDS = name;
  return { refId, length: points.length, fields: [timeField(points), value] };
}

/** Without a name, Grafana derives one from the labels. */
function nameOf(labels: Series["labels"], { query }: Answer): string | undefined {
  const { legend, expr, format } = query;
  if (legend && legend !== "__auto") return namer(legend, [])(labels);
  if (format === "heatmap" && labels.le) return labels.le;
  if (Object.keys(labels).length === 0) return expr;
  if (legend) return undefined;

  const { __name__: metric = "", ...others } = labels;
  const pairs = Object.entries(others).map(([name, value]) => `${name}="${value}"`);
  return pairs.length ? `${metric}{${pairs.sort().join(", ")}}` : metric;
}

function tableOf(series: Series[], refId: string, valueName: string): DataFrame {
  const names = [...new Set(series.flatMap(({ labels }) => Object.keys(labels)))].sort();
  const ofLabels = names.map((name) => {
    const texts = series.flatMap(({ labels, points }) => points.map(() => labels[name] ?? ""));
    return name === "le"
      ? field(name, FieldType.number, texts.map(toNumber))
      : field(name, FieldType.string, texts);
  });
  const points = series.flatMap((one) => one.points);
  const fields = [timeField(points), ...ofLabels, valueField(valueName, points)];
  return { refId, length: points.length, fields };
}

/** Sorts the buckets of each histogram by their bounds, and subtracts from each the one below. */
function buckets(series: Series[]): Series[] {
  const histograms = new Map<string, Series[]>();
  for (const one of series) {
    const { le, ...others } = one.labels;
    const key = JSON.stringify(le === undefined ? [histograms.size] : others);
    histograms.set(key, [...(histograms.get(key) ?? []), one]);
  }
  return [...histograms.values()].flatMap((all) => {
    all.sort((a, b) => toNumber(a.labels.le!) - toNumber(b.labels.le!));
    return all.map(({ labels, points }, index): Series => {
      const below = new Map(all[index - 1]?.points);
      return { labels, points: points.map(([time, n]) => [time, n - (below.get(time) ?? 0)]) };
    });
  });
}
