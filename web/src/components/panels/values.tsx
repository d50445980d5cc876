// The panels that show one value for each series: stats, gauges and bars.

import * as u from "../../units";
import { cssColour, format, levelOf, limits, reduce, thresholdColour } from "./lines";
import type { Item, ViewProps } from "./types";

const ITEMS_MAX = 100;
/** Three quarters of a circle, open at the bottom. */
const DIAL = "M21.7 78.3A40 40 0 1 1 78.3 78.3";

export function Stat(props: ViewProps) {
  const { items, omitted } = itemsOf(props);
  return (
    <div class="values" tabIndex={items.length > 1 ? 0 : undefined}>
      {items.map(({ name, hasName, text, colour }, index) => (
        <p
          key={index}
          class="stat"
          title={name}
          style={{ borderBottomColor: colour ?? "transparent", "--characters": text.length }}
        >
          {hasName && <small>{name}</small>}
          <b>{text}</b>
        </p>
      ))}
      <Omitted count={omitted} />
    </div>
  );
}

export function Gauge(props: ViewProps) {
  const { items, omitted } = itemsOf(props);
  return (
    <div class="values" tabIndex={items.length > 1 ? 0 : undefined}>
      {items.map(({ name, hasName, text, colour, level }, index) => (
        <div key={index} class="gauge">
          <svg viewBox="0 0 100 86" role="img" aria-label={`${props.panel.title}: ${text}`}>
            <path d={DIAL} />
            <path
              d={DIAL}
              pathLength={1}
              stroke-dasharray={`${level} 2`}
              style={{ stroke: colour ?? "var(--c1)" }}
            />
            <text x="50" y="55" font-size={Math.min(16, 90 / text.length)}>
              {text}
            </text>
          </svg>
          {hasName && <small>{name}</small>}
        </div>
      ))}
      <Omitted count={omitted} />
    </div>
  );
}

export function Bars(props: ViewProps) {
  const { items, omitted } = itemsOf(props);
  return (
    <div class="bar-list" tabIndex={0}>
      {items.map(({ name, text, colour, level }, index) => (
        <p key={index}>
          <span title={name}>{name}</span>
          <i>
            <i style={{ width: `${level * 100}%`, backgroundColor: colour ?? "var(--c1)" }} />
          </i>
          <b>{text}</b>
        </p>
      ))}
      <Omitted count={omitted} />
    </div>
  );
}

/** Returns the first items in order, or the highest if there are too many. */
function itemsOf(props: ViewProps) {
  const all = props.frame.items ?? ownItems(props);
  const items = all.length > ITEMS_MAX ? all.toSorted((a, b) => b.level - a.level) : all;
  return {
    items: items.slice(0, ITEMS_MAX).map((item) => ({ ...item, colour: cssColour(item.colour) })),
    omitted: all.length - ITEMS_MAX,
  };
}

function ownItems({ panel, frame }: ViewProps): Item[] {
  const values = frame.lines.map((line) => reduce(line.values, panel.reduce));
  const range = limits(panel, frame.lines, values);
  return frame.lines.map((line, index) => {
    const value = values[index] ?? null;
    return {
      name: line.name,
      hasName: frame.lines.length > 1,
      text: format(value, line, panel),
      colour: thresholdColour(panel, value),
      level: levelOf(value, range),
    };
  });
}

export const Omitted = ({ count }: { count: number }) =>
  count > 0 ? <small class="dim">and {u.integer(count)} more</small> : null;
