// The help dialog: symbols and keyboard shortcuts.

import { useEffect, useRef } from "preact/hooks";
import type { State } from "../api/types";
import { STATE_SYMBOLS } from "../components";
import { fullTitle, VIEWS } from "./views";

const STATES: [State, string][] = [
  ["alive", "Sending updates"],
  ["suspect", "Missed one gossip period and is being probed"],
  ["stale", "In an unreachable zone; the last known values are shown"],
  ["down", "Missed two gossip periods and does not respond to probes"],
  ["stopped", "Shut down, or its daemon was stopped"],
  ["off", "Is ephemeral, and is shut down, asleep or on another network"],
];
const KEYS: [string, string][] = [
  ["/", "Find a node, or filter the table"],
  ...VIEWS.map((view): [string, string] => [view.key, `Go to ${fullTitle(view)}`]),
  ["arrows, j k, Home End", "Move in the table or heat map; PgUp and PgDn scroll the table"],
  ["Enter", "Open the selected node"],
  ["← →, Enter", "In a chart: move the cursor, and examine its time on a node's page"],
  ["+ -", "In a chart: zoom in and out"],
  ["t", "Change the theme"],
  ["Esc", "Go back"],
  ["?", "Show this help"],
];

export function Help({ open, onClose }: { open: boolean; onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    const d = dialog.current!;
    if (open && !d.open) d.showModal();
    if (!open && d.open) d.close();
  }, [open]);
  return (
    <dialog ref={dialog} onClose={onClose} aria-labelledby="help-title">
      <h2 id="help-title">Help</h2>
      <dl class="pairs">
        {STATES.map(([s, description]) => (
          <>
            <dt class={`state-${s}`}>
              {STATE_SYMBOLS[s]} {s}
            </dt>
            <dd>{description}</dd>
          </>
        ))}
        <dt class="severe">▲</dt>
        <dd>Alive, with a critical problem or alert. It is amber for a warning.</dd>
        <dt class="star">★</dt>
        <dd>
          The best nodes for a new job, as ranked by <code>peermon best -n 3</code>
        </dd>
        <dt class="age late-1">age</dt>
        <dd>Time since the last update: yellow after 3 periods, red after 10</dd>
        <dt>–</dt>
        <dd>No data</dd>
      </dl>
      <h3>Keys</h3>
      <dl class="pairs">
        {KEYS.map(([key, description]) => (
          <>
            <dt>
              <kbd>{key}</kbd>
            </dt>
            <dd>{description}</dd>
          </>
        ))}
      </dl>
      <p class="dim">
        Filter by part of a node name or by an expression such as{" "}
        <code>cpu.busy &lt; 50% &amp;&amp; mem.available &gt; 8GiB</code>. The web UI connects only
        to the daemon that serves it.
      </p>
      <form method="dialog">
        <button type="submit">Close</button>
      </form>
    </dialog>
  );
}
