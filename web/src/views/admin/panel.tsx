// The parts that all administration panels share.

import { signal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Get } from "../../api/types";
import { Prose, Status } from "../../components";
import { type Column, DataTable } from "../../components/data-table";
import * as u from "../../units";

const REFRESH_MS = 3_000;
/** Counts actions, because one can change several panels. */
const actions = signal(0);

type ListPath = { [P in keyof Get]: Get[P] extends unknown[] ? P : never }[keyof Get];

/** Polls a list, and runs the actions that change it. */
export function useList<P extends ListPath>(
  path: P,
  { adminOnly = false } = {},
): List<Get[P][number]> {
  const locked = adminOnly && !mayAdminister.value;
  const list = useQuery(locked ? null : path, {}, REFRESH_MS);
  return { items: list.data, locked, loadError: list.error, ...useChanges(list.reload) };
}

/** Runs the actions of a panel, and calls `reload` after those of any panel. */
export function useChanges(reload: () => void) {
  const { run, busy, error } = useAction();
  const [done, setDone] = useState<string>();
  useEffect(() => {
    if (actions.value > 0) reload();
  }, [actions.value]);

  const change = (action: Change) => {
    setDone(undefined);
    return run(async () => setDone(await action())).finally(() => actions.value++);
  };
  return { busy, error, done, run: change };
}

/** Changes something, and resolves to a sentence that says what it did, unless the user declined. */
type Change = () => Promise<string | undefined>;

interface List<T> {
  items: T[] | undefined;
  locked: boolean;
  busy: boolean;
  loadError: string | undefined;
  /** The error of the last action. */
  error: string | undefined;
  /** What the last action did. */
  done: string | undefined;
  run(action: Change): Promise<boolean>;
}

export function Panel<T>(props: {
  title: string;
  list: List<T>;
  columns: Column[];
  row: (item: T) => ComponentChildren[];
  empty: string;
  children?: ComponentChildren;
}) {
  const { items, locked, loadError, error, done } = props.list;
  const hidesActions = props.columns.at(-1) === "Actions" && !mayAdminister.value;
  const shown = <C,>(cells: C[]) => (hidesActions ? cells.slice(0, -1) : cells);
  return (
    <section class="panel" aria-label={props.title}>
      <h2>{props.title}</h2>
      <Status loading={!items && !locked} error={loadError} />
      <DataTable columns={shown(props.columns)} rows={items?.map(props.row).map(shown)} />
      {locked && <p class="dim">Sign in as an admin to see this.</p>}
      {items?.length === 0 && <p class="dim">{props.empty}</p>}
      {props.children}
      <div class="ok" role="status">
        {done}
      </div>
      <div class="field-error" role="alert">
        {error && <Prose text={error} />}
      </div>
    </section>
  );
}

export function Form<T>(props: {
  list: List<T>;
  label: string;
  submit: (fields: Record<string, FormDataEntryValue>) => Promise<string>;
  children: ComponentChildren;
}) {
  const submit = async (form: HTMLFormElement) => {
    if (await props.list.run(() => props.submit(Object.fromEntries(new FormData(form)))))
      form.reset();
  };
  if (!mayAdminister.value) return null;
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        void submit(event.currentTarget);
      }}
    >
      {props.children}
      <button type="submit" disabled={props.list.busy}>
        {props.label}
      </button>
    </form>
  );
}

export function Action<T>(props: { list: List<T>; label: string; question?: string; run: Change }) {
  const onClick = () => {
    if (!props.question || confirm(props.question)) void props.list.run(props.run);
  };
  if (!mayAdminister.value) return null;
  return (
    <button type="button" disabled={props.list.busy} onClick={onClick}>
      {props.label}
    </button>
  );
}

/** Formats the distance between now and a time in Unix seconds. */
export function distance(time: number): string {
  return u.seconds(Math.ceil(Math.abs(time - Date.now() / 1000)));
}
