// Converts between a receiver and the fields of its form.

import type { Receiver, Severity } from "./api";
import { changedFields } from "./edits";

export interface ReceiverFields {
  name: string;
  kind: Receiver["kind"];
  /** Empty for a stored URL or key, which the daemon never shows. */
  target: string;
  to: string;
  from: string;
  /** Telegram's chat. It is empty for a stored one, like `target`. */
  chat: string;
  severity: Severity;
  match: string;
  nodes: string;
  link: string;
  record_only: boolean;
  jobs: boolean;
}

/** Returns the fields of a receiver, or those of a new one. */
export function receiverFields(receiver: Receiver | undefined): ReceiverFields {
  const isTargetShown = receiver?.kind === "command" || receiver?.target.startsWith("secret:");
  return {
    name: receiver?.name ?? "",
    kind: receiver?.kind ?? "webhook",
    target: isTargetShown ? receiver!.target : "",
    to: receiver?.to?.join(", ") ?? "",
    from: receiver?.from ?? "",
    chat: "",
    severity: receiver?.routing?.severity ?? "info",
    match: receiver?.routing?.match?.join(", ") ?? "",
    nodes: receiver?.nodes ?? "",
    link: receiver?.link ?? "",
    record_only: receiver?.record_only ?? false,
    jobs: receiver?.jobs ?? false,
  };
}

/** Returns the request that applies `edits` to `receiver`, and that fails if it has changed. */
export function receiverRequest(receiver: Receiver | undefined, edits: Partial<ReceiverFields>) {
  const stored = receiverFields(receiver);
  const trimmed = Object.entries(changedFields(stored, edits)).map(([field, value]) => [
    field,
    typeof value === "string" ? value.trim() : value,
  ]);
  const changes: Partial<ReceiverFields> = Object.fromEntries(trimmed);
  const { name, kind = stored.kind, target, to, from, chat, severity, match, ...others } = changes;

  // A new receiver can have edits in the fields of a kind that was chosen earlier.
  return {
    ...(receiver ? { name: receiver.name, revision: receiver.revision } : { name, kind }),
    ...others,
    ...(target && { target }),
    ...(kind === "smtp" && { to: to?.split(/\s*,\s*/).filter(Boolean), from }),
    ...(kind === "telegram" && chat && { options: { chat_id: chat } }),
    ...(kind !== "heartbeat" && { severity, match }),
  };
}
