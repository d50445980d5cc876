// Components of the Targets view.

import { STATE_SYMBOLS } from "../../components";

/** With `expected`, being down is not shown as a fault, as for a port without a cable. */
export function UpMark({ up, expected = false }: { up: boolean; expected?: boolean }) {
  const state = up ? "alive" : expected ? "stopped" : "down";
  return (
    <span class={`state state-${state}`}>
      <span aria-hidden="true">{STATE_SYMBOLS[state]}</span> {up ? "up" : "down"}
    </span>
  );
}

export function LabelList({ labels }: { labels: Record<string, string> }) {
  return (
    <span class="target-labels">
      {Object.entries(labels).map(([name, value]) => (
        <code key={name}>{`${name}=${value}`}</code>
      ))}
    </span>
  );
}
