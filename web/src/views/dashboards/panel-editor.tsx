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
import { editedPanel, lacksQuery } from "./panel-edits";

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
  const [edits, setEdits] = useState<Partial<Panel>>({});
  const [settled, setSettled] = useState(edits);
  const panel = { ...props.panel, ...edits };
  useEffect(() => dialog.current!.showModal(), []);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(edits), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [edits]);

  const update = (fields: Partial<Panel>) => setEdits((old) => ({ ...old, ...fields }));
  const apply = (event: Event) => {
    event.preventDefault();
    props.onApply(editedPanel(props.panel, edits));
    dialog.current!.close();
  };
  const preview = { ...editedPanel(props.panel, settled), ...PREVIEW_SIZE };
  return (
    <dialog ref={dialog} class="panel-editor" aria-label="Panel editor" onClose={props.onClose}>
      <form onSubmit={apply}>
        <div>
          {panel.text == null ? (
            <Queries panel={panel} update={update} />
          ) : (
            <Text panel={panel} update={update} />
          )}
          <ImportedOptions panel={panel} update={update} />
          <section class="panel-grid" aria-label="Preview">
            {!lacksQuery(preview) ? (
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
          {panel.text == null && <Thresholds panel={panel} update={update} />}
        </div>
        <div class="editor-row editor-buttons">
          <button type="submit" class="primary" disabled={lacksQuery(panel)}>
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

/** Returns a copy of `items` in which one has new fields or, without any, is left out. */
const edited = <T,>(items: T[], index: number, fields?: Partial<T>) =>
  items.flatMap((item, i) => (i !== index ? [item] : fields ? [{ ...item, ...fields }] : []));

function Queries({ panel: { queries, nodes }, update }: Fields) {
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
      <div class="editor-row">
        <label>
          Only these nodes
          <input
            placeholder="all, or such as n[1-8]"
            value={nodes ?? ""}
            onInput={(event) => update({ nodes: event.currentTarget.value })}
          />
        </label>
        <button type="button" onClick={() => update({ queries: [...queries, { expr: "" }] })}>
          Add query
        </button>
      </div>
    </fieldset>
  );
}

function Text({ panel, update }: Fields) {
  return (
    <label>
      Text, in Markdown
      <textarea
        rows={6}
        value={panel.text!}
        onInput={(event) => update({ text: event.currentTarget.value })}
      />
    </label>
  );
}

/** Says that the panel has options which this editor does not show, and offers to drop them. */
function ImportedOptions({ panel, update }: Fields) {
  if (panel.text != null || (!panel.grafana && !panel.unsupported?.length)) return null;
  return (
    <p class="dim imported-options">
      This panel keeps its options from Grafana, which can override the fields here.{" "}
      <button
        type="button"
        class="link"
        onClick={() => update({ grafana: null, unsupported: [], notes: [] })}
      >
        Drop them
      </button>{" "}
      to show the plain results of its queries.
    </p>
  );
}

function Appearance({ panel, update }: Fields) {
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
      {panel.text == null && <Values panel={panel} update={update} />}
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

function Values({ panel, update }: Fields) {
  const unit = panel.unit ?? "";
  // An imported panel can have any unit.
  const units = Object.hasOwn(UNITS, unit) ? UNITS : { ...UNITS, [unit]: unit };
  const titleOf = (value: string, title: string) =>
    !value && panel.grafana ? "As imported" : title;
  return (
    <>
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
          <select value={unit} onChange={(event) => update({ unit: event.currentTarget.value })}>
            {Object.entries(units).map(([value, title]) => (
              <option key={value} value={value}>
                {titleOf(value, title)}
              </option>
            ))}
          </select>
        </label>
      </div>
      <div class="editor-row">
        <label>
          Shortest step
          <input
            placeholder="auto, or 10m"
            value={panel.min_interval ?? ""}
            onInput={(event) => update({ min_interval: event.currentTarget.value })}
          />
        </label>
        <NumberField
          label="Multiply values by"
          placeholder={1}
          value={panel.scale}
          onChange={(scale) => update({ scale })}
        />
      </div>
      <div class="editor-row">
        <NumberField label="Minimum" value={panel.min} onChange={(min) => update({ min })} />
        <NumberField label="Maximum" value={panel.max} onChange={(max) => update({ max })} />
      </div>
    </>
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
