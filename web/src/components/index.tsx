// Small components shared by several views.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { UnansweredNode } from "../api/schema";
import { caller, requestSignIn } from "../api/session";
import type { State } from "../api/types";
import { CELLS, type Node } from "../cluster/store";
import { announcement, copy } from "../dom";
import * as u from "../units";

/** The same symbols as in `peermon top`. */
export const STATE_SYMBOLS: Record<State, string> = {
  alive: "●",
  suspect: "◐",
  stale: "◌",
  down: "✖",
  stopped: "○",
  off: "○",
};

export function StateMark({ state, showLabel = true }: { state: State; showLabel?: boolean }) {
  return (
    <span class={`state state-${state}`}>
      <span aria-hidden={showLabel}>{STATE_SYMBOLS[state]}</span>
      {showLabel ? ` ${state}` : <span class="hidden">{state}</span>}
    </span>
  );
}

/** A sparkline of levels from 0 to 1, oldest first. */
export function Spark({
  levelAt,
  cells = CELLS,
  label,
}: {
  levelAt: (cell: number) => number | null;
  cells?: number;
  label?: string;
}) {
  let line = "";
  let area = "";
  let start = -1;
  let lastX = 0;
  const close = () => {
    if (start >= 0) area += `L${lastX} 20L${start} 20Z`;
    start = -1;
  };

  for (let i = 0; i < cells; i++) {
    const level = levelAt(i);
    if (level === null) {
      close();
      continue;
    }
    const x = (i / (cells - 1)) * 100;
    const y = (18.5 - level * 17).toFixed(1);
    line += `${start < 0 ? "M" : "L"}${x.toFixed(1)} ${y}`;
    area += `${start < 0 ? "M" : "L"}${x.toFixed(1)} ${y}`;
    if (start < 0) start = Number(x.toFixed(1));
    lastX = Number(x.toFixed(1));
  }
  close();

  const aria = label
    ? ({ role: "img", "aria-label": label } as const)
    : ({ "aria-hidden": true } as const);
  return (
    <svg class="spark" viewBox="0 0 100 20" preserveAspectRatio="none" {...aria}>
      <path class="spark-area" d={area} />
      <path class="spark-line" d={line} vector-effect="non-scaling-stroke" />
    </svg>
  );
}

export function Age({ node }: { node: Node }) {
  const age = node.age();
  return <span class={`age late-${node.staleness()}`}>{age === null ? u.DASH : u.age(age)}</span>;
}

/** Quotes an argument for a POSIX shell. Node names are untrusted input. */
export const shellQuote = (text: string) =>
  /^[\w@%+=:,./-]+$/.test(text) && !text.startsWith("-")
    ? text
    : `'${text.replaceAll("'", `'\\''`)}'`;

/** A shell command with a copy button. */
export function Command({ text, description }: { text: string; description: string }) {
  const [copied, setCopied] = useState(false);
  const onCopy = async () => {
    const succeeded = await copy(text);
    announcement.value = succeeded
      ? "Command copied"
      : "Cannot copy. Select the text and copy it manually.";
    setCopied(succeeded);
    setTimeout(() => setCopied(false), 1500);
  };
  return (
    <div class="command">
      <code tabIndex={0}>{text}</code>
      <button
        type="button"
        onClick={() => void onCopy()}
        aria-label={`Copy the command ${description}`}
      >
        {copied ? "Copied ✓" : "Copy"}
      </button>
    </div>
  );
}

/** A placeholder for a view or panel that has no content. */
export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <p class="empty-title">{title}</p>
      {children && <div>{children}</div>}
    </div>
  );
}

/** Shows a message from the daemon, which puts commands and names in backticks. */
export function Prose({ text }: { text: string }) {
  const parts = text.split(/`([^`]+)`/);
  return <>{parts.map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}</>;
}

/**
 * Says that a query has failed, or that its first response has not arrived. With `outdatedSince`,
 * the elements after it show an earlier response, and are drawn as out of date.
 */
export function Status(props: {
  loading: boolean;
  error: string | undefined;
  outdatedSince?: number | undefined;
}) {
  const { loading, error, outdatedSince } = props;
  if (error)
    return (
      <p class={outdatedSince ? "severe outdated" : "severe"}>
        Error: <Prose text={error} />
        {outdatedSince && <span class="dim"> (last answer at {u.localTime(outdatedSince)})</span>}
      </p>
    );
  return loading ? <p class="dim">Loading…</p> : null;
}

const UNANSWERED_NAMES_MAX = 8;

/** Names the nodes that did not answer a query, in any of the forms that the API has for them. */
export function Unanswered(props: {
  nodes: (string | UnansweredNode)[] | Record<string, string> | undefined;
}) {
  const nodes = Array.isArray(props.nodes) ? props.nodes : Object.keys(props.nodes ?? {});
  const names = nodes.map((one) => {
    if (typeof one === "string") return one;
    const [holder] = one.covered_by;
    const copy = one.unknown ? "a partial copy" : "the copy";
    return holder ? `${one.node} (using ${copy} on ${holder})` : one.node;
  });
  if (names.length === 0) return null;
  if (names.length <= UNANSWERED_NAMES_MAX)
    return <p class="warn">No answer from {names.join(", ")}.</p>;
  return (
    <details class="warn unanswered">
      <summary>No answer from {u.count(names.length, "node")}</summary>
      {names.join(", ")}
    </details>
  );
}

/** Stands in for the controls that the caller's role hides. `to` says what they do. */
export function SignInHint({ to, needs }: { to: string; needs: "user" | "admin" }) {
  const role = caller.value?.role;
  if (!role || role === "admin" || role === needs) return null;
  return (
    <p class="dim sign-in-hint">
      To {to},{" "}
      <button type="button" class="link" onClick={() => requestSignIn()}>
        sign in as {needs === "admin" ? "an admin" : "a user"}
      </button>
      .
    </p>
  );
}

/** A horizontal gauge for a level from 0 to 1. */
export function Bar(props: { level: number | null; label: string; trouble?: string | null }) {
  const width = `${((props.level ?? 0) * 100).toFixed(1)}%`;
  return (
    <div class="bar" role="img" aria-label={props.label}>
      <div class={props.trouble ?? ""} style={{ width }} />
    </div>
  );
}
