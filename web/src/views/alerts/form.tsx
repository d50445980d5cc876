// What the forms of rules, receivers and silences share.

import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../../api/client";
import { useAction } from "../../api/endpoints";
import { Prose } from "../../components";
import { changedFields } from "./edits";

/** What an action did, and what the daemon found questionable in it. */
export interface Outcome {
  text: string;
  warnings?: string[];
}

/**
 * Holds a user's edits to a stored item, or to a new one. If saving finds that someone else has
 * changed the item, the edits move to its present version, and the user has to save again.
 */
export function useForm<T, F extends object>(options: {
  stored: T | undefined;
  fieldsOf: (item: T | undefined) => F;
  /** Reads the present version of the item. */
  fetch: () => Promise<T | undefined>;
  save: (item: T | undefined, edits: Partial<F>) => Promise<void>;
}) {
  // The form follows the item until the first edit, since a list can be some seconds old.
  const [edited, setEdited] = useState<T>();
  const stored = edited ?? options.stored;
  const [edits, setEdits] = useState<Partial<F>>({});
  const { run, busy, error } = useAction();

  async function save() {
    try {
      await options.save(stored, edits);
    } catch (failure) {
      const isConflict = stored && failure instanceof ApiError && failure.status === 409;
      const latest = isConflict ? await options.fetch() : undefined;
      if (!latest) throw failure;

      const before = options.fieldsOf(stored);
      const ours = changedFields(before, edits);
      const theirs = Object.keys(changedFields(before, options.fieldsOf(latest)));
      setEdited(latest);
      setEdits(ours);
      throw new Error(describeConflict(theirs, Object.keys(ours)));
    }
  }

  return {
    stored,
    fields: { ...options.fieldsOf(stored), ...edits },
    edit: (fields: Partial<F>) => {
      setEdited(stored);
      setEdits((old) => ({ ...old, ...fields }));
    },
    submit: (event: Event) => {
      event.preventDefault();
      void run(save);
    },
    busy,
    error,
  };
}

function describeConflict(theirs: string[], ours: string[]): string {
  const list = (names: string[]) => names.map((name) => `\`${name}\``).join(", ");
  const both = theirs.filter((name) => ours.includes(name));
  return [
    `Nothing was saved, because someone else has changed ${list(theirs) || "a setting that is not shown here"}.`,
    "The form now has your changes on top of theirs.",
    both.length > 0 && `Saving again replaces their ${list(both)}.`,
    both.length === 0 && "Check it, and save again.",
  ]
    .filter(Boolean)
    .join(" ");
}

/** Returns `value` once it has not changed for `pauseMs`, as when a user stops typing. */
export function useSettled<T>(value: T, pauseMs: number): T {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), pauseMs);
    return () => clearTimeout(timer);
  }, [JSON.stringify(value)]);
  return settled;
}

export function FormError({ error }: { error: string | undefined }) {
  if (!error) return null;
  return (
    <p class="severe whole alert-error" role="alert">
      <Prose text={error} />
    </p>
  );
}

export function OutcomeNote({ outcome }: { outcome: Outcome | undefined }) {
  const element = useRef<HTMLDivElement>(null);
  // The form that was saved can be far down a long list.
  useEffect(() => {
    if (outcome) element.current?.scrollIntoView({ block: "nearest" });
  }, [outcome]);
  return (
    <div ref={element} class="alert-outcome" role="status">
      {outcome && <p class="ok">{outcome.text}</p>}
      {outcome?.warnings?.map((warning) => (
        <p key={warning} class="warn">
          Note: <Prose text={warning} />
        </p>
      ))}
    </div>
  );
}
