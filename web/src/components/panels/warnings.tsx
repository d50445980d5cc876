// Shows why the data of panels is partial or approximate.

import { useComputed } from "@preact/signals";
import { useContext, useId, useLayoutEffect, useRef } from "preact/hooks";
import { Prose } from "..";
import { Group } from "./group";

const WARNINGS_MAX = 20;
/** The panels that are named below a warning. */
const TITLES_MAX = 12;

/** Shows the warnings that several panels of the group have. */
export function GroupWarnings() {
  const titles = useContext(Group).warnings.titles.value;
  if (titles.size === 0) return null;
  return (
    <div class="group-warnings">
      <Warnings warnings={[...titles.keys()]} titles={titles} hasRoom />
    </div>
  );
}

/** Reports a panel's warnings to its group, and returns those that `GroupWarnings` does not show. */
export function useOwnWarnings(title: string, warnings: string[], isActive: boolean): string[] {
  const id = useId();
  const shared = useContext(Group).warnings;
  const report = { title, warnings, isActive };
  useLayoutEffect(() => shared.report(id, report), [JSON.stringify(report)]);
  useLayoutEffect(() => () => shared.remove(id), []);

  // The panel is rendered again only when the texts change, and not after each report of another.
  void useComputed(() => [...shared.titles.value.keys()].join()).value;
  return warnings.filter((text) => !shared.titles.peek().has(text));
}

/** Shows the first warning, and all on request. */
export function Warnings(props: {
  warnings: string[];
  hasRoom: boolean;
  /** The panels that have each warning, if the warnings are those of a group. */
  titles?: Map<string, string[]>;
}) {
  const { warnings, hasRoom, titles } = props;
  const dialog = useRef<HTMLDialogElement>(null);
  const omitted = warnings.length - WARNINGS_MAX;
  return (
    <div class="panel-warnings">
      <button
        type="button"
        class="warn"
        title={warnings[0]}
        onClick={() => dialog.current!.showModal()}
      >
        ⚠ <span class={hasRoom ? "" : "hidden"}>{warnings[0]}</span>
        {titles && warnings.length > 1 && ` (and ${warnings.length - 1} more)`}
      </button>
      <dialog ref={dialog} aria-label="Warnings">
        <h2>{titles ? "Several panels" : "This panel"} may be incomplete or approximate</h2>
        {warnings.slice(0, WARNINGS_MAX).map((text) => (
          <p key={text}>
            <Prose text={text} />
            {titles && <small class="dim">Panels: {listTitles(titles.get(text)!)}</small>}
          </p>
        ))}
        {omitted > 0 && <p class="dim">and {omitted} more</p>}
        <button type="button" onClick={() => dialog.current!.close()}>
          Close
        </button>
      </dialog>
    </div>
  );
}

function listTitles(titles: string[]): string {
  const omitted = titles.length - TITLES_MAX;
  return titles.slice(0, TITLES_MAX).join(", ") + (omitted > 0 ? ` and ${omitted} more` : "");
}
