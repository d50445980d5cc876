// The dialog that edits one panel, beside a preview.

import { useEffect, useRef, useState } from "preact/hooks";
import {
  DEFAULT_HEIGHT,
  DEFAULT_WIDTH,
  LivePanel,
  PANEL_TYPES,
  PanelGroup,
} from "../../components/panels";
import { NEARLY_FULL } from "../../components/panels/common";
import { format, NAMED_COLOURS } from "../../components/panels/lines";
import type { Scope } from "../../components/panels/load";
import type { Panel, PanelType } from "../../components/panels/types";
import { QueryInput } from "../../components/query-input";

const TYPING_PAUSE_MS = 500;
const PREVIEW_SIZE = { width: 24, height: 8 };
const UNITS = {
  "": "As the query gives it",
  none: "Number",
  ratio: "Percent, from 0 to 1",
  bytes: "Bytes",
  "bytes/s": "Bytes per second",
  "bits/s": "Bits per second",
  "1/s": "Per second",
  seconds: "Seconds",
  timestamp: "Date and time",
  celsius: "Degrees Celsius",
  watts: "Watts",
  hertz: "Hertz",
};

interface Fields {
  panel: Panel;
  update: (fields: Partial<Panel>) => void;
}

export function PanelEditor(props: {
  panel: Panel;
  scope: Scope;
  onApply: (panel: Panel) => void;
  onClose: () => void;
}) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [panel, setPanel] = useState(props.panel);
  const [settled, setSettled] = useState(panel);
  useEffect(() => dialog.current!.showModal(), []);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(panel), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [panel]);

  const update = (fields: Partial<Panel>) => setPanel((old) => ({ ...old, ...fields }));
  const apply = (event: Event) => {
    event.preventDefault();
    props.onApply(complete(panel));
    dialog.current!.close();
  };
  const preview = { ...complete(settled), ...PREVIEW_SIZE };
  return (
    <dialog ref={dialog} class="panel-editor" aria-label="Panel editor" onClose={props.onClose}>
      <form onSubmit={apply}>
        <div>
          <Queries panel={panel} update={update} />
          <section class="panel-grid" aria-label="Preview">
            {preview.queries.length > 0 ? (
              <PanelGroup>
                <LivePanel panel={preview} scope={props.scope} />
              </PanelGroup>
            ) : (
              <p class="dim no-preview">Type a query to see a preview.</p>
            )}
          </section>
        </div>
        <div>
          <Appearance panel={panel} update={update} />
          <Thresholds panel={panel} update={update} />
        </div>
        <div class="editor-row editor-buttons">
          <button type="submit" class="primary" disabled={complete(panel).queries.length === 0}>
            Apply
          </button>
          <button type="button" onClick={() => dialog.current!.close()}>
            Discard
          </button>
        </div>
      </form>
    </dialog>
  );
}

/** Leaves out empty queries, sorts the thresholds, and names an untitled panel after its query. */
function complete(panel: Panel): Panel {
  const queries = panel.queries.filter(({ expr }) => expr.trim());
  const start = (from: number | null | undefined) => from ?? -Number.MAX_VALUE;
  const thresholds = [...(panel.thresholds ?? [])].sort((a, b) => start(a.from) - start(b.from));
  return { ...panel, title: panel.title || (queries[0]?.expr ?? ""), queries, thresholds };
}

/** Returns a copy of `items` in which one has new fields or, without any, is left out. */
const edited = <T,>(items: T[], index: number, fields?: Partial<T>) =>
  items.flatMap((item, i) => (i !== index ? [item] : fields ? [{ ...item, ...fields }] : []));

function Queries({ panel: { queries }, update }: Fields) {
  const set = (index: number, fields?: Partial<Panel["queries"][number]>) =>
    update({ queries: edited(queries, index, fields) });
  return (
    <fieldset>
      <legend>Queries</legend>
      {queries.map(({ expr, legend }, index) => (
        <div class="editor-row" key={index}>
          <label class="wide">
            Metric or PromQL
            <QueryInput
              label="Metric or PromQL"
              placeholder="cpu.busy"
              value={expr}
              onInput={(text) => set(index, { expr: text })}
            />
          </label>
          <label>
            Legend
            <input
              placeholder="{{instance}}"
              value={legend ?? ""}
              onInput={(event) => set(index, { legend: event.currentTarget.value })}
            />
          </label>
          {queries.length > 1 && (
            <button type="button" aria-label="Remove query" onClick={() => set(index)}>
              ✕
            </button>
          )}
        </div>
      ))}
      <button type="button" onClick={() => update({ queries: [...queries, { expr: "" }] })}>
        Add query
      </button>
    </fieldset>
  );
}

function Appearance({ panel, update }: Fields) {
  const unit = panel.unit ?? "";
  // An imported panel can have any unit.
  const units = Object.hasOwn(UNITS, unit) ? UNITS : { ...UNITS, [unit]: unit };
  return (
    <fieldset>
      <legend>Panel</legend>
      <label>
        Title
        <input
          value={panel.title}
          onInput={(event) => update({ title: event.currentTarget.value })}
        />
      </label>
      <div class="editor-row">
        <label>
          Type
          <select
            value={panel.type ?? "timeseries"}
            onChange={(event) => update({ type: event.currentTarget.value as PanelType })}
          >
            {Object.entries(PANEL_TYPES).map(([type, { title }]) => (
              <option key={type} value={type}>
                {title}
              </option>
            ))}
          </select>
        </label>
        <label>
          Unit
          <select
            value={unit}
            onChange={(event) => update({ unit: event.currentTarget.value, scale: null })}
          >
            {Object.entries(units).map(([value, title]) => (
              <option key={value} value={value}>
                {title}
              </option>
            ))}
          </select>
        </label>
      </div>
      <label>
        Shortest step
        <input
          placeholder="auto, or such as 10m"
          value={panel.min_interval ?? ""}
          onInput={(event) => update({ min_interval: event.currentTarget.value.trim() })}
        />
      </label>
      <div class="editor-row">
        <NumberField label="Minimum" value={panel.min} onChange={(min) => update({ min })} />
        <NumberField label="Maximum" value={panel.max} onChange={(max) => update({ max })} />
      </div>
      <div class="editor-row">
        <NumberField
          label="Width, of 24"
          max={24}
          value={panel.width}
          placeholder={DEFAULT_WIDTH}
          onChange={(width) => update({ width })}
        />
        <NumberField
          label="Height"
          max={40}
          value={panel.height}
          placeholder={DEFAULT_HEIGHT}
          onChange={(height) => update({ height })}
        />
      </div>
    </fieldset>
  );
}

function Thresholds({ panel, update }: Fields) {
  const thresholds = panel.thresholds ?? [];
  const set = (index: number, fields?: Partial<(typeof thresholds)[number]>) =>
    update({ thresholds: edited(thresholds, index, fields) });
  const usual = NEARLY_FULL[Math.min(thresholds.length, 1)]!;
  const next = panel.unit === "ratio" ? usual : { ...usual, from: thresholds.at(-1)?.from ?? 0 };
  return (
    <fieldset>
      <legend>Thresholds</legend>
      {thresholds.map(({ from, colour }, index) => (
        <div class="editor-row" key={index}>
          <NumberField
            label={from == null || !panel.unit ? "From" : `From (${format(from, panel)})`}
            placeholder="lowest"
            value={from}
            onChange={(from) => set(index, { from })}
          />
          <label>
            Colour
            <select
              value={colour}
              onChange={(event) => set(index, { colour: event.currentTarget.value })}
            >
              {[...new Set([...NAMED_COLOURS.keys(), colour])].map((name) => (
                <option key={name}>{name}</option>
              ))}
            </select>
          </label>
          <button type="button" aria-label="Remove threshold" onClick={() => set(index)}>
            ✕
          </button>
        </div>
      ))}
      <button type="button" onClick={() => update({ thresholds: [...thresholds, next] })}>
        Add threshold
      </button>
    </fieldset>
  );
}

/** A number that may be left empty. With `max`, it is an integer from 1. */
function NumberField(props: {
  label: string;
  value: number | null | undefined;
  placeholder?: number | string;
  max?: number;
  onChange: (value: number | null) => void;
}) {
  const { value, max } = props;
  const input = useRef<HTMLInputElement>(null);
  // Writing the value back while the user types would turn "0.0" into "0".
  useEffect(() => {
    if (document.activeElement !== input.current) input.current!.value = String(value ?? "");
  }, [value]);
  return (
    <label>
      {props.label}
      <input
        ref={input}
        type="number"
        {...(max ? { min: 1, max } : { step: "any" })}
        placeholder={String(props.placeholder ?? "auto")}
        onInput={({ currentTarget: { value } }) => props.onChange(value ? Number(value) : null)}
      />
    </label>
  );
}
