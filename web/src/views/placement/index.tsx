// The "Which machine?" view: ranks nodes against a job's requirements and shows the equivalent
// commands.

import { useMemo } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import type { BestResponse } from "../../api/types";
import { table, tick } from "../../cluster/store";
import { Command, Empty, Status, shellQuote } from "../../components";
import { ExpressionError } from "../../components/expression-error";
import { nodeUrl, route, setQuery } from "../../dom";
import * as u from "../../units";

const DEBOUNCE_MS = 300;
const POLL_INTERVAL_MS = 5_000;
/** Maximum number of excluded nodes listed per reason. */
const LISTED_MAX = 12;

interface Field {
  name: string;
  label: string;
  hint: string;
  kind: "count" | "memory" | "text" | "expression";
  flag: string;
}

const FIELDS: Field[] = [
  { name: "n", label: "Number of machines", hint: "1", kind: "count", flag: "-n" },
  { name: "cpus", label: "Idle CPUs", hint: "e.g. 8", kind: "count", flag: "--cpus" },
  { name: "mem", label: "Available memory", hint: "e.g. 16G", kind: "memory", flag: "--mem" },
  { name: "gpus", label: "Free GPUs", hint: "e.g. 1", kind: "count", flag: "--gpus" },
  {
    name: "gpu_mem",
    label: "Memory of each GPU",
    hint: "e.g. 24G",
    kind: "memory",
    flag: "--gpu-mem",
  },
  { name: "gpu_model", label: "GPU model", hint: "e.g. a100", kind: "text", flag: "--gpu-model" },
  { name: "label", label: "Label", hint: "KEY or KEY=VALUE", kind: "text", flag: "--label" },
  {
    name: "where",
    label: "Condition",
    hint: "e.g. nic.eth0.speed >= 10Gbit/s",
    kind: "expression",
    flag: "--where",
  },
  {
    name: "order",
    label: "Order by",
    hint: "e.g. mem.available / cpu.threads (highest first)",
    kind: "expression",
    flag: "--order",
  },
];
const RANKINGS: [string, string][] = [
  ["both", "CPU and memory"],
  ["cpu", "CPU"],
  ["mem", "memory"],
];

interface ParsedForm {
  params: Record<string, string>;
  flags: string[];
  fieldErrors: Record<string, string>;
}

/** Spells a size as commands need it: `8 gb` becomes `8GB`. `8Gb` is in bits, and stays invalid. */
function spellSize(text: string): string {
  const [, amount, unit] = /^([\d.]+)\s*([a-z]+)$/i.exec(text) ?? [];
  if (!unit) return text;
  return amount + (unit === unit.toLowerCase() ? unit.toUpperCase().replace("I", "i") : unit);
}

/** Validates the form and converts it to API parameters and command-line flags. */
function parseForm(form: URLSearchParams): ParsedForm {
  const params: Record<string, string> = { explain: "true" };
  const flags: string[] = [];
  const fieldErrors: Record<string, string> = {};

  for (const f of FIELDS) {
    const typed = form.get(f.name)?.trim() ?? "";
    const text = f.kind === "memory" ? spellSize(typed) : typed;
    if (!text) continue;
    if (f.kind === "count" && !/^\d{1,6}$/.test(text)) {
      fieldErrors[f.name] = "a whole number";
      continue;
    }
    if (f.kind === "memory") {
      const amount = u.parseBytes(text);
      if (amount === null) {
        fieldErrors[f.name] = "a size such as 16G or 500MB";
        continue;
      }
      params[f.name] = String(amount);
    } else {
      params[f.name] = text;
    }
    flags.push(f.flag, shellQuote(text));
  }

  const by = form.get("by");
  if (by && by !== "both" && !form.get("order")) {
    params.by = by;
    flags.push("--by", by);
  }
  const zone = form.get("zone");
  if (zone) {
    params.zone = zone;
    flags.push("--zone", shellQuote(zone));
  }
  return { params, flags, fieldErrors };
}

export function Placement() {
  const form = route.value.query;
  void tick.value;
  const { params, flags, fieldErrors } = parseForm(form);
  const isValid = Object.keys(fieldErrors).length === 0;
  const { data: response, ...status } = useQuery(
    isValid ? "best" : null,
    params,
    POLL_INTERVAL_MS,
    {
      delayMs: DEBOUNCE_MS,
    },
  );
  const error = status.error ?? "";
  const receivedAt = useMemo(() => performance.now(), [response]);

  const set = (name: string, value: string) => {
    const next = new URLSearchParams(form);
    if (value) next.set(name, value);
    else next.delete(name);
    setQuery(next);
  };

  const errorField = ["where", "order", "label"].find((p) => error.startsWith(`${p}:`)) ?? "";
  const zones = [...new Set(table.list().map((n) => n.view.zone))].sort();
  const args = flags.filter((_, i) => !(flags[i] === "-n" || flags[i - 1] === "-n")).join(" ");
  const count = form.get("n") && !fieldErrors.n ? ` -n ${form.get("n")!.trim()}` : "";

  return (
    <div class="placement">
      <form class="panel" aria-label="Requirements" onSubmit={(e) => e.preventDefault()}>
        <h1>Which machine should I use?</h1>
        <div class="fields">
          {FIELDS.map((f) => {
            const expected = fieldErrors[f.name];
            const rejected = errorField === f.name;
            return (
              <div key={f.name} class={f.kind === "expression" ? "field wide" : "field"}>
                <label for={`which-${f.name}`}>{f.label}</label>
                <input
                  id={`which-${f.name}`}
                  value={form.get(f.name) ?? ""}
                  placeholder={f.hint}
                  inputMode={f.kind === "count" ? "numeric" : "text"}
                  autocomplete="off"
                  autocapitalize="off"
                  spellcheck={false}
                  class={f.kind === "expression" ? "code" : ""}
                  aria-invalid={expected !== undefined || rejected}
                  aria-describedby={expected || rejected ? `which-${f.name}-error` : undefined}
                  onInput={(e) => set(f.name, e.currentTarget.value)}
                />
                {expected && (
                  <p class="field-error" id={`which-${f.name}-error`}>
                    Enter {expected}.
                  </p>
                )}
                {rejected && (
                  <ExpressionError
                    error={error}
                    text={form.get(f.name) ?? ""}
                    fieldId={`which-${f.name}`}
                  />
                )}
              </div>
            );
          })}
          <div class="field">
            <label for="which-by">Rank by</label>
            <select
              id="which-by"
              value={form.get("by") ?? "both"}
              disabled={Boolean(form.get("order"))}
              onChange={(e) =>
                set("by", e.currentTarget.value === "both" ? "" : e.currentTarget.value)
              }
            >
              {RANKINGS.map(([value, title]) => (
                <option key={value} value={value}>
                  {title}
                </option>
              ))}
            </select>
          </div>
          <div class="field">
            <label for="which-zone">Zone</label>
            <select
              id="which-zone"
              value={form.get("zone") ?? ""}
              onChange={(e) => set("zone", e.currentTarget.value)}
            >
              <option value="">any</option>
              {zones.map((z) => (
                <option key={z} value={z}>
                  {z}
                </option>
              ))}
            </select>
          </div>
        </div>
        <div class="form-foot">
          <button type="button" class="quiet" onClick={() => setQuery(new URLSearchParams())}>
            Clear
          </button>
        </div>
      </form>
      <section class="panel results" aria-label="Results" aria-busy={status.loading}>
        <h2>Best nodes</h2>
        {!isValid || errorField ? (
          <p class="dim">Correct the requirements to see a ranking.</p>
        ) : (
          <Status {...status} />
        )}
        {response && (
          <>
            {response.best.length > 0 && response.best.every((b) => b.busy) && (
              <p class="warn">All of these nodes are busy.</p>
            )}
            {response.best.length === 0 ? (
              <Empty title="No node meets the requirements">The reasons are listed below.</Empty>
            ) : (
              <ol class="ranking">
                {response.best.map((b) => (
                  <li key={b.id}>
                    <div>
                      <a href={nodeUrl(b.id)}>{b.name}</a>{" "}
                      <span class="dim">
                        {b.address}, updated{" "}
                        {u.age(b.age_seconds + (performance.now() - receivedAt) / 1000)} ago
                      </span>
                    </div>
                    <details class="reasons">
                      <summary class={b.busy || b.drawback ? "warn" : ""}>{b.reasons[0]}</summary>
                      <ul>
                        {b.reasons.slice(1).map((r) => (
                          <li key={r}>{r}</li>
                        ))}
                      </ul>
                    </details>
                  </li>
                ))}
              </ol>
            )}
            <h3>Equivalent commands</h3>
            <Command
              text={`peermon best${count}${args && ` ${args}`} --explain`}
              description="to run this query"
            />
            <Command
              text={`peermon ssh${args && ` ${args}`}`}
              description="to log in to the best node"
            />
            {count && (
              <Command
                text={`peermon hostfile${count}${args && ` ${args}`} hosts`}
                description="to write a host file"
              />
            )}
            <ExcludedNodes response={response} />
          </>
        )}
      </section>
    </div>
  );
}

function ExcludedNodes({ response }: { response: BestResponse }) {
  const { left_out: excluded = [] } = response;
  if (excluded.length === 0) return null;
  const reasons = new Map<string, typeof excluded>();
  for (const l of excluded) {
    // Remove the rank from the reason, so that all lower-ranked nodes form one group.
    const reason = l.reason.replace(/, but ranked \d+ of .*/, ", but ranked lower");
    reasons.set(reason, [...(reasons.get(reason) ?? []), l]);
  }

  return (
    <details class="left-out" open={response.best.length === 0}>
      <summary>
        Excluded: {u.integer(excluded.length)} {excluded.length === 1 ? "node" : "nodes"}
      </summary>
      <dl>
        {[...reasons]
          .sort(([, a], [, b]) => b.length - a.length)
          .slice(0, 100)
          .map(([reason, nodes]) => (
            <div key={reason}>
              <dt>{reason}</dt>
              <dd>
                {nodes.slice(0, LISTED_MAX).map((n) => (
                  <a key={n.id} href={nodeUrl(n.id)}>
                    {n.name}
                  </a>
                ))}
                {nodes.length > LISTED_MAX && (
                  <span class="dim">and {u.integer(nodes.length - LISTED_MAX)} more</span>
                )}
              </dd>
            </div>
          ))}
      </dl>
    </details>
  );
}
