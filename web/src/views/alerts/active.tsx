// The current alerts and their evidence.

import { useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import * as u from "../../units";
import { REFRESH_MS, chartUrl } from "./api";
import { SilenceForm } from "./silences";
import { diagnosisUrl, needsAttention } from "../../cluster/alerts";
import type { Alert } from "../../api/types";
import { Status } from "../../components";

const ROWS_MAX = 200;

export function Active() {
  const { data, ...status } = useQuery("alerts", {}, REFRESH_MS);
  const alerts = data?.alerts ?? [];
  return (
    <section class="panel" aria-label="Current alerts">
      <h2>Current alerts</h2>
      <Status {...status} />
      {!!data?.unreachable.length && (
        <p class="warn">Cannot fetch the alerts of {data.unreachable.join(", ")}.</p>
      )}
      {data && alerts.length === 0 && <p class="dim">No alerts.</p>}
      <ul>
        {alerts.slice(0, ROWS_MAX).map((alert) => (
          <Row key={alert.id} alert={alert} />
        ))}
      </ul>
      {alerts.length > ROWS_MAX && (
        <p class="dim">
          {alerts.length - ROWS_MAX} more are listed by <code>peermon alert list</code>.
        </p>
      )}
    </section>
  );
}

function Row({ alert }: { alert: Alert }) {
  const [silencing, setSilencing] = useState(false);
  const { trend, processes } = alert.evidence;
  const diagnosis = diagnosisUrl(alert);
  const age = u.seconds(Math.max(1, Date.now() / 1000 - alert.since));
  return (
    <li class="alert-row">
      <span class={`alert-tag ${needsAttention(alert) ? alert.severity : ""}`}>
        {alert.severity}
      </span>
      <div class="alert-text">
        <b>{alert.message}</b>
        <p class="dim">
          {[alert.node, alert.name, alert.state, `began ${age} ago`, alert.suppressed]
            .filter(Boolean)
            .join(" · ")}
        </p>
        <p>
          {alert.advice.split("`").map((part, index) => (index % 2 ? <code>{part}</code> : part))}
        </p>
        {trend.length + processes.length > 0 && (
          <details>
            <summary>Trend and top processes</summary>
            <p>{trend.map((value) => u.inUnit(value, alert.unit ?? "none")).join(" → ")}</p>
            {processes.map((process) => (
              <p class="code" key={process}>
                {process}
              </p>
            ))}
          </details>
        )}
        {silencing && <SilenceForm labels={alert.labels} onDone={() => setSilencing(false)} />}
      </div>
      <div class="alert-buttons">
        {diagnosis && <a href={diagnosis}>Diagnose</a>}
        <a href={chartUrl(alert)}>Chart</a>
        <button type="button" aria-pressed={silencing} onClick={() => setSilencing(!silencing)}>
          Silence
        </button>
      </div>
    </li>
  );
}
