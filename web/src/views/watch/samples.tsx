// A table of the series of one subscription, with their recent values.

import { useEffect, useState } from "preact/hooks";
import { useSubscription } from "../../api/endpoints";
import { Prose, Spark } from "../../components";
import { DataTable, numeric, secondary, wrapped } from "../../components/data-table";
import { labelText, shortName } from "../../series";
import * as u from "../../units";
import type { Definition } from "./definition";
import { Received, ROWS_MAX, type Row, VALUES_MAX } from "./received";

const NOTICES_SHOWN = 5;
/** Samples can arrive far more often than the table is worth drawing. */
const REDRAW_INTERVAL_MS = 200;

export function Samples({ definition }: { definition: Definition }) {
  const [received, setReceived] = useState(() => new Received());
  const [, redraw] = useState(0);
  const { error } = useSubscription("watch", definition, (update) => received.add(update));
  // Series that end during an outage are never reported.
  useEffect(() => {
    if (error) setReceived(new Received());
  }, [error]);
  useEffect(() => {
    const timer = setInterval(() => document.hidden || redraw(Date.now()), REDRAW_INTERVAL_MS);
    return () => clearInterval(timer);
  }, []);

  if (error)
    return (
      <pre class="field-error" role="alert">
        <Prose text={error} />
      </pre>
    );
  const rows = [...received.rows].sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
  return (
    <>
      {[...received.notices].slice(-NOTICES_SHOWN).map(([node, message]) => (
        <p key={node} class="warn">
          <Prose text={message} />
        </p>
      ))}
      {received.truncated && <p class="warn">Only the first {ROWS_MAX} series are shown.</p>}
      {rows.length === 0 && (
        <p class="dim">
          <Prose text={received.whyEmpty} />
        </p>
      )}
      <DataTable
        columns={[
          "Node",
          wrapped("Series"),
          numeric("Value"),
          `Last ${VALUES_MAX} samples`,
          secondary("Received"),
        ]}
        rows={rows.map(([, row]) => cells(row))}
      />
    </>
  );
}

function cells({ latest, values, receivedAt }: Row) {
  const known = values.filter((value) => value !== null);
  const low = Math.min(0, ...known);
  const span = Math.max(latest.unit === "ratio" ? 1 : 0, ...known) - low || 1;
  const levelAt = (cell: number) => {
    const value = values[values.length - VALUES_MAX + cell];
    return value == null ? null : (value - low) / span;
  };
  return [
    latest.node === "*" ? "all selected" : latest.node,
    <>
      {shortName(latest.metric)} <span class="dim">{labelText(latest.labels)}</span>
    </>,
    <b>{u.inUnit(latest.value, latest.unit)}</b>,
    <Spark levelAt={levelAt} cells={VALUES_MAX} />,
    <span class="dim">{u.age((Date.now() - receivedAt) / 1000)} ago</span>,
  ];
}
