// Filters whose values are parameters of the URL, so that a list can be shared and reloaded.

import { useEffect, useState } from "preact/hooks";
import { route, setQuery } from "../../dom";

/** Long enough that typing a word asks the cluster once. */
const TYPING_PAUSE_MS = 350;

export const parameter = (name: string) => route.value.query.get(name)?.trim() ?? "";

function setParameter(name: string, value: string) {
  const query = new URLSearchParams(route.value.query);
  if (value) query.set(name, value);
  else query.delete(name);
  setQuery(query);
}

interface ChoiceProps {
  name: string;
  label: string;
  /** Values and their titles. The empty value is the default. */
  options: [string, string][];
}

/** A value in the URL that is not among the options is shown as it is. */
export function Choice({ name, label, options }: ChoiceProps) {
  const value = parameter(name);
  const isListed = options.some(([listed]) => listed === value);
  return (
    <select
      aria-label={label}
      value={value}
      onChange={(event) => setParameter(name, event.currentTarget.value)}
    >
      {[...options, ...(isListed ? [] : [[value, value]])].map(([value, title]) => (
        <option key={value} value={value}>
          {title}
        </option>
      ))}
    </select>
  );
}

interface TextFilterProps {
  name: string;
  label: string;
  /** The key `/` focuses the field whose ID is `filter`. */
  id?: string;
  suggestions?: string[];
}

export function TextFilter({ name, label, id, suggestions }: TextFilterProps) {
  const value = parameter(name);
  const [draft, setDraft] = useState(value);
  useEffect(() => setDraft((draft) => (draft.trim() === value ? draft : value)), [value]);
  useEffect(() => {
    if (draft.trim() === value) return;
    const timer = setTimeout(() => setParameter(name, draft.trim()), TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [draft, value]);

  const list = suggestions && `${name}-suggestions`;
  return (
    <>
      <input
        id={id}
        type="search"
        aria-label={label}
        placeholder={label}
        list={list}
        autocapitalize="off"
        spellcheck={false}
        value={draft}
        onInput={(event) => setDraft(event.currentTarget.value)}
      />
      {suggestions && (
        <datalist id={list}>
          {suggestions.map((text) => (
            <option key={text} value={text} />
          ))}
        </datalist>
      )}
    </>
  );
}
