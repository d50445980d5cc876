// A whole dashboard: its time range, variables and rows. The reader's choices are in the URL.

import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { errorMessage } from "../../api/client";
import { query, repeat } from "../../api/endpoints";
import { collator } from "../../cluster/store";
import { route } from "../../dom";
import { Prose } from "..";
import { currentRange, setParameters } from "../history/api";
import { RangePicker } from "../history/parts";
import { LivePanel, PanelGroup, WithMarkers } from ".";
import { periodOf, type Scope } from "./load";
import type { Dashboard, Range, Row, Variable } from "./types";
import {
  ALL,
  type Binding,
  type Bindings,
  expandPattern,
  expandQuery,
  expandText,
  filterOptions,
  resultText,
} from "./variables";

const DEFAULT_RANGE_SECONDS = 3600;
/** Copies of a repeated row or panel. */
const REPEATS_MAX = 50;
const RETRY_MS = 3_000;

/** The controls for editing. Rows and panels are given by their indices. */
export interface Editor {
  /** Replaces the heading of a panel. */
  heading(row: number, panel: number, scope: Scope): ComponentChildren;
  /** Follows the panels of a row. */
  footer(row: number, scope: Scope): ComponentChildren;
}

export function DashboardView(props: {
  dashboard: Dashboard;
  nodes?: string;
  /** Marks the events of `nodes`. The panels of a saved dashboard can be about any others. */
  marksEvents?: boolean;
  /** Shown before the time range. */
  controls?: ComponentChildren;
  /** Shown before the panels. */
  children?: ComponentChildren;
  /** Present while the dashboard is edited. */
  editor?: Editor;
}) {
  const { dashboard, nodes, editor } = props;
  const range = currentRange() ?? { last: dashboard.range_seconds ?? DEFAULT_RANGE_SECONDS };
  const { choices, error, isLoading } = useChoices(dashboard.variables ?? [], range);
  const bindings = choices && bindingsOf(choices);
  const rows =
    bindings &&
    dashboard.rows.map((row, index) => (
      <Repeated
        key={`${index} ${row.title}`}
        over={row.repeat}
        scope={{ range, bindings, nodes, isPending: isLoading }}
      >
        {(scope) => <RowView row={row} scope={scope} index={index} editor={editor} />}
      </Repeated>
    ));

  return (
    <div class="dashboard">
      <div class="dashboard-controls">
        {props.controls}
        {choices
          ?.filter(({ variable }) => !variable.hidden)
          .map((choice) => (
            <Picker
              key={choice.variable.name}
              {...choice}
              onChange={(values) =>
                choose(
                  choices.map((c) => c.variable),
                  choice.variable,
                  values,
                )
              }
            />
          ))}
        <RangePicker range={range} />
      </div>
      {props.children}
      {error && (
        <p class="severe">
          Cannot load the variables: <Prose text={error} />
        </p>
      )}
      {dashboard.notes?.length ? (
        <p class="dim dashboard-notes">
          Not as in the imported file: {dashboard.notes.join("; ")}.
        </p>
      ) : null}
      {!bindings && <p class="dim">Loading…</p>}
      <PanelGroup>
        {props.marksEvents ? (
          <WithMarkers nodes={nodes} range={range}>
            {rows}
          </WithMarkers>
        ) : (
          rows
        )}
      </PanelGroup>
    </div>
  );
}

function RowView(props: { row: Row; scope: Scope; index: number; editor?: Editor }) {
  const { row, scope, editor } = props;
  const [toggled, setToggled] = useState<boolean>();
  const open = toggled ?? (!row.collapsed || !row.title);
  return (
    <>
      {row.title && (
        <h2 class="dashboard-row">
          <button type="button" aria-expanded={open} onClick={() => setToggled(!open)}>
            <span aria-hidden="true">{open ? "▾" : "▸"}</span>{" "}
            {expandText(row.title, scope.bindings).trim() || "Untitled"}{" "}
            {!open && <span class="dim">{row.panels.length}</span>}
          </button>
        </h2>
      )}
      {open && (
        <div class="panel-grid">
          {row.panels.map((panel, index) => (
            <Repeated key={index} over={panel.repeat} scope={scope}>
              {(scope) => (
                <LivePanel panel={panel} scope={scope}>
                  {editor?.heading(props.index, index, scope)}
                </LivePanel>
              )}
            </Repeated>
          ))}
          {editor?.footer(props.index, scope)}
        </div>
      )}
    </>
  );
}

/** Renders its children once for each selected value of the variable `over`, or else once. */
function Repeated(props: {
  over: string | undefined;
  scope: Scope;
  children: (scope: Scope) => ComponentChildren;
}) {
  const { over = "", scope, children } = props;
  const binding = scope.bindings.get(over);
  if (!binding?.values.length) return children(scope);
  const omitted = binding.values.length - REPEATS_MAX;
  return (
    <>
      {binding.values.slice(0, REPEATS_MAX).map((value) => {
        const one = { values: [value], isPattern: binding.isPattern, names: binding.names };
        return children({ ...scope, bindings: new Map(scope.bindings).set(over, one) });
      })}
      {omitted > 0 && <p class="dim repeats-omitted">Select fewer values to see {omitted} more.</p>}
    </>
  );
}

/** The text of each value. */
type Options = Map<string, string>;

/** A variable with its options, which are null if the reader types the value. */
interface Choice {
  variable: Variable;
  options: Options | null;
  selected: string[];
}

const parameter = ({ name }: Variable) => `var-${name}`;

/** Resolves the variables in order, because the options of one can depend on those before it. */
function useChoices(
  variables: Variable[],
  range: Range,
): { choices?: Choice[]; error?: string; isLoading?: boolean } {
  const requested = variables.map((variable) => route.value.query.getAll(parameter(variable)));
  const key = JSON.stringify([variables, requested, range]);
  const [state, setState] = useState<{ key?: string; choices?: Choice[]; error?: string }>({});
  useEffect(() => {
    if (variables.length === 0) return;
    return repeat(async (signal) => {
      const choices: Choice[] = [];
      let error: string | undefined;
      for (const [index, variable] of variables.entries()) {
        const options = await optionsOf(variable, bindingsOf(choices), range, signal).catch((e) => {
          error ??= `${variable.name}: ${errorMessage(e)}`;
          return new Map();
        });
        choices.push({ variable, options, selected: select(variable, options, requested[index]!) });
      }
      if (!signal.aborted) setState({ key, choices, error });
      return error ? RETRY_MS : undefined;
    });
  }, [key]);
  return variables.length ? { ...state, isLoading: state.key !== key } : { choices: [] };
}

async function optionsOf(
  variable: Variable,
  bindings: Bindings,
  range: Range,
  signal: AbortSignal,
): Promise<Options | null> {
  const period = periodOf(range);
  const text = expandQuery(variable.query ?? "", bindings, period);
  let options: string[];
  if (variable.label) {
    const { from, to } = period;
    const params = { list: "values", label: variable.label, selector: text || null, from, to };
    options = (await query("query/labels", params, signal)).values;
  } else if (text) {
    const { series } = await query("query", { query: text, to: period.to }, signal);
    options = series.map(({ labels, points }) => resultText(labels, points[0]?.[1], period.to));
  } else {
    const names = new Map(Object.entries(variable.value_names ?? {}));
    const values = variable.values ?? [];
    return values.length
      ? new Map(values.map((value) => [value, names.get(value) ?? value]))
      : null;
  }

  const kept = [...filterOptions(options, expandPattern(variable.regex ?? "", bindings))];
  if (variable.order !== "unsorted") kept.sort(([, a], [, b]) => collator.compare(a, b));
  return new Map(variable.order === "descending" ? kept.reverse() : kept);
}

/** Prefers the URL, then the dashboard's default, then the first option. */
function select(variable: Variable, options: Options | null, requested: string[]): string[] {
  const isOffered = (value: string) =>
    value === ALL ? !!variable.all : (options?.has(value) ?? true);
  const first = variable.all ? [ALL] : [...(options?.keys() ?? [])].slice(0, 1);
  // A link to a node without data must not show another node instead.
  const candidates = [requested, variable.selected?.filter(isOffered) ?? [], first];
  const selected = candidates.find((values) => values.length > 0) ?? [];
  return variable.multiple ? selected : selected.slice(0, 1);
}

function bindingsOf(choices: Choice[]): Bindings {
  const entries = choices.map(({ variable, options, selected }): [string, Binding] => {
    const isPattern = variable.multiple || variable.all;
    const names = options ?? undefined;
    if (!selected.includes(ALL)) return [variable.name, { values: selected, isPattern, names }];
    const literal = variable.all_value || undefined;
    return [
      variable.name,
      { values: [...(options?.keys() ?? [])], isPattern, names, literal, text: "All" },
    ];
  });
  return new Map(entries);
}

/** Selects values, and resets the variables whose options depend on them. */
function choose(variables: Variable[], changed: Variable, values: string[]) {
  const changes: Record<string, string[] | null> = { [parameter(changed)]: values };
  const marks: Bindings = new Map([[changed.name, { values: [] }]]);
  for (const variable of variables.slice(variables.indexOf(changed) + 1)) {
    const source = `${variable.query} ${variable.regex}`;
    if (expandText(source, marks) === source) continue;
    marks.set(variable.name, { values: [] });
    changes[parameter(variable)] = null;
  }
  setParameters(changes);
}

function Picker(props: Choice & { onChange: (values: string[]) => void }) {
  const { variable, options, selected, onChange } = props;
  const title = variable.title || variable.name;
  const menu = useRef<HTMLDetailsElement>(null);
  useEffect(() => {
    const closeIfOutside = ({ target }: Event) => {
      if (menu.current && !menu.current.contains(target as Node)) menu.current.open = false;
    };
    addEventListener("pointerdown", closeIfOutside);
    return () => removeEventListener("pointerdown", closeIfOutside);
  }, []);

  if (!options)
    return (
      <label>
        {title}{" "}
        <input defaultValue={selected[0]} onChange={(e) => onChange([e.currentTarget.value])} />
      </label>
    );

  const offered = [...new Set([...(variable.all ? [ALL] : []), ...options.keys(), ...selected])];
  const text = (value: string) =>
    value === ALL ? "All" : (options.get(value) ?? value).replace("$__rate_interval", "auto");
  if (!variable.multiple)
    return (
      <label>
        {title}{" "}
        <select value={selected[0]} onChange={(e) => onChange([e.currentTarget.value])}>
          {offered.map((value) => (
            <option key={value} value={value}>
              {text(value) || "None"}
            </option>
          ))}
          {offered.length === 0 && <option value="">None</option>}
        </select>
      </label>
    );

  function toggle(value: string, checked: boolean) {
    const others = selected.filter((other) => other !== value && other !== ALL);
    onChange(!checked ? others : value === ALL ? [ALL] : [...others, value]);
  }
  return (
    <details class="variable" ref={menu}>
      <summary>
        {title}:{" "}
        {selected.length > 2 ? `${selected.length} selected` : selected.map(text).join(", ")}
      </summary>
      <div>
        {offered.map((value) => (
          <label key={value}>
            <input
              type="checkbox"
              checked={selected.includes(value)}
              onChange={(e) => toggle(value, e.currentTarget.checked)}
            />{" "}
            {text(value)}
          </label>
        ))}
      </div>
    </details>
  );
}
