// The rules, with their state and description. Those that need attention come first.

import { useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Alert } from "../../api/types";
import { runbookUrl } from "../../cluster/alerts";
import { Prose, Status } from "../../components";
import * as u from "../../units";
import { REFRESH_MS, type Rule } from "./api";
import { Editor, exactDuration, NEW_RULE } from "./editor";
import { matcher } from "./filter";
import { Warnings } from "./warnings";

export function Rules() {
  const rules = useQuery("alerts/rules", {}, 5 * REFRESH_MS);
  const alerts = useQuery("alerts", {}, REFRESH_MS).data?.alerts;
  const [search, setSearch] = useState("");
  const [editing, setEditing] = useState<Rule>();
  const [warnings, setWarnings] = useState<string[]>([]);
  const { run, error } = useAction();

  const remove = async ({ name, source }: Rule) => {
    if (!confirm(`${VERBS[source]} the rule ${name}?`)) return;
    await control("alerts/remove", { kind: "rule", name, reset: source === "modified" });
    rules.reload();
  };
  const close = (warnings: string[] = []) => {
    setWarnings(warnings);
    setEditing(undefined);
    rules.reload();
  };
  const names = rules.data?.map((rule) => rule.name) ?? [];
  const isWanted = (rule: Rule) =>
    `${rule.name} ${describe(rule)} ${rule.when}`.toLowerCase().includes(search.toLowerCase());
  const rows = (rules.data ?? [])
    .filter(isWanted)
    .map((rule) => ({ rule, state: stateOf(rule, alerts) }))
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
          <button type="button" onClick={() => setEditing(NEW_RULE)}>
            New rule
          </button>
        )}
      </div>
      <Status {...rules} />
      <Warnings warnings={warnings} />
      {error && (
        <p class="severe" role="alert">
          <Prose text={error} />
        </p>
      )}
      {editing === NEW_RULE && <Editor rule={editing} taken={names} onClose={close} />}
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
                    rule.source,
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
            </div>
            {runbookUrl(rule) && !runbookUrl(rule)!.includes("{{") && (
              <a href={runbookUrl(rule)} target="_blank" rel="noreferrer">
                Runbook
              </a>
            )}
            {state.hasAlerts && <a href={alertsUrl(rule)}>Alerts</a>}
            {mayAdminister.value && (
              <div class="alert-buttons">
                <button type="button" onClick={() => setEditing(rule)}>
                  Edit
                </button>
                <button type="button" onClick={() => run(() => remove(rule))}>
                  {VERBS[rule.source]}
                </button>
              </div>
            )}
            {editing?.name === rule.name && <Editor rule={editing} taken={[]} onClose={close} />}
          </li>
        ))}
      </ul>
    </section>
  );
}

const VERBS: Record<string, string> = { default: "Disable", modified: "Reset", custom: "Remove" };

const alertName = (rule: Rule) => rule.alert_name ?? rule.name;

const alertsUrl = (rule: Rule) =>
  `#/alerts?${new URLSearchParams({ filter: matcher("alertname", alertName(rule)) })}`;

/** Returns a rule's message, with the name of each value in place of its template. */
function describe({ record, message, annotations }: Rule): string {
  if (record) return `Records ${record}`;
  const text = message ?? annotations?.summary ?? annotations?.description ?? "";
  return text.replace(/\{\{(.*?)\}\}/gs, (_, template: string) => {
    const name = /labels\.(\w+)/i.exec(template)?.[1] ?? (/\$|\.Value/.test(template) && "value");
    return name ? `‹${name}›` : "";
  });
}

/** `alerts` is undefined while they are unknown. A lower rank needs more attention. */
function stateOf(rule: Rule, alerts: Alert[] | undefined) {
  const own = alerts?.filter(({ name }) => name === alertName(rule)) ?? [];
  // Rules that share a name usually differ in severity.
  const mine = rule.alert_name ? own.filter(({ severity }) => severity === rule.severity) : own;
  const firing = mine.filter(({ state }) => state !== "pending").length;
  const state = (rank: number, text: string, style = "") => ({
    rank,
    text,
    style,
    hasAlerts: mine.length > 0,
  });
  if (!rule.enabled) return state(4, "disabled");
  if (rule.error) return state(0, "error", "critical");
  if (rule.unmatched && !mine.length) return state(2, "no series", "warning");
  if (rule.record) return state(3, "recording");
  if (!alerts) return state(3, u.DASH);
  if (firing) return state(1, `${u.integer(firing)} firing`, rule.severity);
  return mine.length ? state(2, `${u.integer(mine.length)} pending`) : state(3, "inactive");
}
