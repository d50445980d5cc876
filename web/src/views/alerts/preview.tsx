// Replays a rule over history as the user types.

import { useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import { Prose } from "../../components";
import * as u from "../../units";
import { chartUrl, type Preview } from "./api";
import { useSettled } from "./form";
import type { RuleFields } from "./rule-fields";

const TYPING_PAUSE_MS = 600;
const TIMELINES_MAX = 20;
const PERIODS = ["10m", "1h", "6h", "1d", "7d"];

export function RulePreview({ fields }: { fields: RuleFields }) {
  const [last, setLast] = useState("1h");
  const condition = { when: fields.when, for: fields.for || "0s", clear: fields.clear || null };
  const settled = useSettled(condition, TYPING_PAUSE_MS);
  const preview = useQuery(settled.when ? "alerts/preview" : null, { ...settled, last });
  return (
    <>
      <div class="whole alert-buttons" role="group" aria-label="Preview period">
        <h3>Preview over the last</h3>
        {PERIODS.map((period) => (
          <button
            key={period}
            type="button"
            aria-pressed={period === last}
            onClick={() => setLast(period)}
          >
            {period}
          </button>
        ))}
      </div>
      <div class="whole" role="status">
        {preview.error && <pre class="severe">{preview.error.replace(/^rule test[,:] /, "")}</pre>}
        {preview.data && <Timelines preview={preview.data} />}
        {!preview.error && !preview.data && (
          <p class="dim">
            {fields.when
              ? "Replaying history…"
              : "Enter a PromQL query to see when it would have fired."}
          </p>
        )}
      </div>
    </>
  );
}

/** Draws one bar per node, with the periods in which the rule would have been firing. */
function Timelines({ preview: { from, to, episodes, warnings } }: { preview: Preview }) {
  const firstByNode = new Map([...episodes].reverse().map(({ alert }) => [alert.node, alert]));
  const rows = [...firstByNode.values()].sort((a, b) => a.node.localeCompare(b.node));
  const share = (seconds: number) => `${(100 * seconds) / (to - from)}%`;
  const times = episodes.length === 1 ? "once" : `${episodes.length} times`;
  return (
    <>
      <p>
        The rule would {episodes.length ? `have fired ${times}` : "not have fired"} since{" "}
        {u.localTime(from)}.
      </p>
      {rows.slice(0, TIMELINES_MAX).map((first) => (
        <div class="alert-timeline" key={first.node}>
          <a href={chartUrl(first)}>{first.node || "cluster"}</a>
          <div>
            {episodes
              .filter(({ alert }) => alert.node === first.node)
              .map(({ fired, resolved, alert }) => (
                <i
                  key={`${alert.id} ${fired}`}
                  title={`${u.localTime(fired)}: ${alert.message}`}
                  style={{
                    right: share(to - (resolved ?? to)),
                    width: share((resolved ?? to) - fired),
                  }}
                />
              ))}
          </div>
        </div>
      ))}
      {rows.length > TIMELINES_MAX && <p class="dim">{rows.length - TIMELINES_MAX} more nodes</p>}
      {warnings.map((warning) => (
        <p class="warn" key={warning}>
          Note: <Prose text={warning} />
        </p>
      ))}
    </>
  );
}
