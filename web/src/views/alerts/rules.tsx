// The list of rules.

import { useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import { Prose, Status } from "../../components";
import { REFRESH_MS, type Rule } from "./api";
import { Editor, exactDuration, NEW_RULE } from "./editor";
import { Warnings } from "./warnings";

export function Rules() {
  const rules = useQuery("alerts/rules", {}, 5 * REFRESH_MS);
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

  return (
    <section class="panel" aria-label="Rules">
      <div class="panel-head">
        <h2>Rules</h2>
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
        {rules.data?.map((rule) => (
          <li class="alert-row" key={rule.name}>
            <span class={`alert-tag ${rule.enabled && !rule.record ? rule.severity : ""}`}>
              {!rule.enabled ? "disabled" : rule.record ? "record" : rule.severity}
            </span>
            <div class="alert-text">
              <b>{rule.name}</b>{" "}
              <span class="dim">
                {rule.source}
                {!!rule.for && ` · for ${exactDuration(rule.for)}`}
              </span>
              <p class="code dim">{rule.when}</p>
              {rule.error && (
                <p class="severe">
                  <Prose text={rule.error} />
                </p>
              )}
            </div>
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
