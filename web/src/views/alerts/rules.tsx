// The rules, with their state and description. Those that need attention come first.

import { useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import { runbookUrl } from "../../cluster/alerts";
import { Prose, Status } from "../../components";
import { REFRESH_MS, type Rule } from "./api";
import { Editor } from "./editor";
import { matcher } from "./filter";
import { FormError, type Outcome, OutcomeNote } from "./form";
import { exactDuration } from "./rule-fields";
import { alertName, fixedLabels, namesakes, stateOf } from "./rule-state";

const QUERY_SHOWN_MAX = 100;

export function Rules() {
  const rules = useQuery("alerts/rules", {}, 5 * REFRESH_MS);
  const alerts = useQuery("alerts", {}, REFRESH_MS).data?.alerts;
  const [search, setSearch] = useState("");
  /** The name of the rule in the editor, which is empty for a new one. */
  const [editing, setEditing] = useState<string>();
  const [outcome, setOutcome] = useState<Outcome>();
  const { run, error } = useAction();

  const open = (name: string) => {
    setOutcome(undefined);
    setEditing(name);
  };
  const close = (outcome?: Outcome) => {
    setOutcome(outcome);
    setEditing(undefined);
    rules.reload();
  };
  const remove = async ({ name, source, imported }: Rule) => {
    const [verb, done] = REMOVALS[source]!;
    const note = imported ? " The next import undoes this, unless you also change its file." : "";
    if (!confirm(`${verb} the rule ${name}?${note}`)) return;
    await control("alerts/remove", { kind: "rule", name, reset: source === "modified" });
    setOutcome({ text: `${done} the rule ${name}.` });
    rules.reload();
  };
  const isWanted = (rule: Rule) =>
    `${rule.name} ${describe(rule)} ${rule.when}`.toLowerCase().includes(search.toLowerCase());
  const all = rules.data ?? [];
  const rows = all
    .filter(isWanted)
    .map((rule) => ({ rule, state: stateOf(rule, all, alerts) }))
    .sort((a, b) => a.state.rank - b.state.rank);

  return (
    <section class="panel" aria-label="Rules">
      <div class="panel-head">
        <h2>Rules</h2>
        <input
          id="filter"
          type="search"
          aria-label="Filter rules"
          placeholder="Filter"
          value={search}
          onInput={(event) => setSearch(event.currentTarget.value)}
        />
        {mayAdminister.value && (
          <button type="button" onClick={() => open("")}>
            New rule
          </button>
        )}
      </div>
      <Status {...rules} />
      <OutcomeNote outcome={outcome} />
      <FormError error={error} />
      {editing === "" && <Editor onClose={close} />}
      <ul>
        {rows.map(({ rule, state }) => (
          <li class="alert-row" key={rule.name}>
            <span class={`alert-tag ${state.style}`}>{state.text}</span>
            <div class="alert-text">
              <b>{rule.name}</b> {describe(rule)}
              <details>
                <summary>
                  {[
                    !rule.record && rule.severity,
                    !!rule.for && `for ${exactDuration(rule.for)}`,
                    rule.imported ? "imported" : rule.source,
                    "query",
                  ]
                    .filter(Boolean)
                    .join(" · ")}
                </summary>
                <p class="code">{rule.when}</p>
              </details>
              {rule.error && (
                <p class="severe">
                  <Prose text={rule.error} />
                </p>
              )}
              {rule.unmatched && <p>Matches no series in the cluster: {rule.unmatched}</p>}
              {rule.notes?.map((note) => (
                <p key={note}>This rule {note}.</p>
              ))}
              {state.isShared && (
                <p class="dim">
                  The count can include alerts of another rule with the same name and labels.
                </p>
              )}
            </div>
            {runbookUrl(rule) && !runbookUrl(rule)!.includes("{{") && (
              <a href={runbookUrl(rule)} target="_blank" rel="noreferrer">
                Runbook
              </a>
            )}
            {state.hasAlerts && <a href={alertsUrl(rule, all)}>Alerts</a>}
            {mayAdminister.value && (
              <div class="alert-buttons">
                <button type="button" onClick={() => open(rule.name)}>
                  Edit
                </button>
                <button type="button" onClick={() => run(() => remove(rule))}>
                  {REMOVALS[rule.source]![0]}
                </button>
              </div>
            )}
            {editing === rule.name && <Editor rule={rule} onClose={close} />}
          </li>
        ))}
      </ul>
    </section>
  );
}

/** What removing a rule does, by its source: as a command, and once it is done. */
const REMOVALS: Record<string, [string, string]> = {
  default: ["Disable", "Disabled"],
  modified: ["Reset", "Reset"],
  custom: ["Remove", "Removed"],
};

function alertsUrl(rule: Rule, rules: Rule[]): string {
  const labels = namesakes(rule, rules).length ? fixedLabels(rule) : [];
  const matchers = labels.map(([name, value]) => matcher(name, value));
  const filter = [matcher("alertname", alertName(rule)), ...matchers].join(" ");
  return `#/alerts?${new URLSearchParams({ filter })}`;
}

/** Returns a rule's message, with the name of each value in place of its template, or its query. */
function describe({ record, message, annotations, when = "" }: Rule): string {
  if (record) return `Records ${record}`;
  const text = message || annotations?.summary || annotations?.description || "";
  if (!text) return when.length > QUERY_SHOWN_MAX ? `${when.slice(0, QUERY_SHOWN_MAX)}…` : when;
  return text.replace(/\{\{(.*?)\}\}/gs, (_, template: string) => {
    const name = /labels\.(\w+)/i.exec(template)?.[1] ?? (/\$|\.Value/.test(template) && "value");
    return name ? `‹${name}›` : "";
  });
}
