// The alerts and unhealthy nodes at the top of the overview.

import { useState } from "preact/hooks";
import type { Alert } from "../../api/types";
import { firing } from "../../cluster/alerts";
import { connection } from "../../cluster/live";
import { findProblem, repeatsState } from "../../cluster/problems";
import type { Node } from "../../cluster/store";
import { Prose } from "../../components";
import { nodeUrl } from "../../dom";

/** Problems listed at first, and after the user asks for more. */
const LISTED_FIRST = 6;
const LISTED_MAX = 200;
/** Messages listed for each node. */
const MESSAGES_MAX = 3;

/** Everything that is wrong with one node or target, or with the whole cluster. */
interface Problem {
  name: string;
  url: string;
  messages: string[];
  severe: boolean;
}

export function Problems({ nodes }: { nodes: Node[] }) {
  const [limit, setLimit] = useState(LISTED_FIRST);
  const { alerts, error } = firing.value;
  const live = connection.value.state === "live";
  const problems = collect(nodes, alerts ?? []);
  return (
    <section class="panel problems-panel" aria-label="Problems">
      <div class="panel-head">
        <h2>Problems{problems.length > 0 && ` (${problems.length})`}</h2>
        {problems.length > LISTED_FIRST && (
          <button
            type="button"
            onClick={() => setLimit(limit === LISTED_MAX ? LISTED_FIRST : LISTED_MAX)}
          >
            {limit === LISTED_MAX ? "Show fewer" : "Show more"}
          </button>
        )}
      </div>
      <ul class="problems">
        {problems.slice(0, limit).map(({ name, url, messages, severe }) => (
          <li key={`${url} ${name}`} class={severe ? "severe" : ""}>
            <a href={url}>{name}</a>{" "}
            <span class="dim">
              <Prose text={summarise(messages)} />
            </span>
          </li>
        ))}
      </ul>
      {live && error && (
        <p class="warn">
          Cannot load alerts: <Prose text={error} />
        </p>
      )}
      {problems.length === 0 &&
        (live ? (
          <p class="ok">
            ✓ All nodes are healthy{alerts && !error && ", and no alert needs attention"}.
          </p>
        ) : (
          <p class="dim">Unknown until the daemon responds.</p>
        ))}
    </section>
  );
}

/** Combines the state of each node with its alerts. Severe problems come first. */
function collect(nodes: Node[], alerts: Alert[]): Problem[] {
  const problems: Problem[] = [];
  const nodeOf = new Map(nodes.map((node) => [node.view.name, node]));
  const byName = new Map<string, Problem>();
  for (const node of nodes) {
    const { name, id } = node.view;
    const found = findProblem(node);
    const messages = found ? [found.message] : [];
    const problem = { name, url: nodeUrl(id), messages, severe: found?.severe ?? false };
    problems.push(problem);
    byName.set(name, problem);
  }

  for (const { name, node, message, severity } of alerts) {
    if (repeatsState({ name }, nodeOf.get(node))) continue;
    let problem = byName.get(node);
    if (!problem) {
      problem = { name: node || "Cluster", url: "#/alerts", messages: [], severe: false };
      problems.push(problem);
      byName.set(node, problem);
    }
    // The reason for a node's poor health can also be part of an alert.
    problem.messages = problem.messages.filter((earlier) => !message.endsWith(`: ${earlier}`));
    problem.messages.push(withoutName(message, node));
    problem.severe ||= severity === "critical";
  }

  return problems
    .filter(({ messages }) => messages.length > 0)
    .sort((a, b) => Number(b.severe) - Number(a.severe));
}

/** Removes the node from "n1 has no memory" or "sshd failed on n1", which follow its name. */
function withoutName(message: string, name: string): string {
  if (message.startsWith(`${name} `)) return message.slice(name.length + 1);
  return `${message} `.replace(` on ${name} `, " ").replace(` on ${name}: `, ": ").trimEnd();
}

function summarise(messages: string[]): string {
  const omitted = messages.length - MESSAGES_MAX;
  return messages.slice(0, MESSAGES_MAX).join(" · ") + (omitted > 0 ? ` · ${omitted} more` : "");
}
