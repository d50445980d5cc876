// Adding and replacing a receiver.

import { useState } from "preact/hooks";
import { control, useAction } from "../../api/endpoints";
import { Prose } from "../../components";
import { type Receiver, SEVERITIES } from "./api";

type Kind = Receiver["kind"];

/** The name of each kind, and an example of its target. */
const KINDS: Record<Kind, [string, string]> = {
  webhook: ["Webhook", "https://example.org/hook"],
  smtp: ["Mail", "smtp://mail.example.org"],
  slack: ["Slack-compatible chat", "https://… or secret:NAME"],
  ntfy: ["ntfy", "https://ntfy.example.org/topic"],
  pagerduty: ["PagerDuty", "the integration key, or secret:NAME"],
  telegram: ["Telegram", "the token of the bot, or secret:NAME"],
  discord: ["Discord", "https://… or secret:NAME"],
  msteamsv2: ["Microsoft Teams workflow", "https://… or secret:NAME"],
  msteams: ["Microsoft Teams connector", "https://… or secret:NAME"],
  alertmanager: ["Alertmanager", "http://alertmanager:9093"],
  command: ["Command", "a name from [alerts.commands]"],
  heartbeat: ["Heartbeat", "https://example.org/ping"],
};

const TARGET_NAMES: Partial<Record<Kind, string>> = {
  command: "Command name",
  pagerduty: "Key",
  telegram: "Token",
};

export function ReceiverForm(props: {
  receiver?: Receiver;
  taken?: string[];
  onSaved: (warnings: string[]) => void;
}) {
  const old = props.receiver;
  const [kind, setKind] = useState<Kind>(old?.kind ?? "webhook");
  const [severity, setSeverity] = useState<string>(old?.routing?.severity ?? "info");
  const { run, busy, error } = useAction();
  // The daemon never returns a whole URL, because any part of it can be secret.
  const isTargetKnown = old?.kind === "command" || old?.target.startsWith("secret:");

  const save = async (form: HTMLFormElement) => {
    const data = new FormData(form);
    const field = (name: string) => ((data.get(name) as string | null) ?? "").trim();
    const name = field("name");
    if (props.taken?.includes(name)) throw new Error(`${name} exists; choose another name.`);
    const receiver = {
      kind,
      target: field("target"),
      to: splitList(field("to")),
      from: field("from") || null,
      options: kind === "telegram" ? { chat_id: Number(field("chat")) } : {},
      nodes: field("nodes") || null,
      // The page may come from another node than the one that has the receiver.
      home: old && hostOf(old.target) === hostOf(field("target")) ? old.home : undefined,
      link: field("link") || null,
      routing: {
        // A group is one incident in PagerDuty, so each alert gets its own.
        ...(old ? old.routing : kind === "pagerduty" && { group_by: ["..."] }),
        severity,
        match: [field("match")],
        // The default interval depends on the kind.
        repeat: kind === old?.kind ? old.routing?.repeat : undefined,
      },
    };
    props.onSaved((await control("alerts/apply", { receivers: { [name]: receiver } })).warnings);
  };

  return (
    <form
      class="alert-form alert-editor"
      aria-label="Receiver editor"
      onSubmit={(event) => {
        event.preventDefault();
        void run(() => save(event.currentTarget));
      }}
    >
      <label>
        Name <input name="name" defaultValue={old?.name} readOnly={!!old} required />
      </label>
      <label>
        Kind
        <select value={kind} onChange={(event) => setKind(event.currentTarget.value as Kind)}>
          {Object.entries(KINDS).map(([value, [label]]) => (
            <option key={value} value={value}>
              {label}
            </option>
          ))}
        </select>
      </label>
      <label class="half">
        {TARGET_NAMES[kind] ?? "URL"}
        {old && !isTargetKnown && " (enter it again; it is stored encrypted)"}
        <input
          name="target"
          defaultValue={isTargetKnown ? old?.target : ""}
          placeholder={KINDS[kind][1]}
          autocomplete="off"
          required
        />
      </label>
      {kind === "smtp" && (
        <>
          <label>
            Recipients <input name="to" defaultValue={old?.to?.join(", ")} required />
          </label>
          <label>
            Sender (optional) <input name="from" defaultValue={old?.from ?? ""} />
          </label>
        </>
      )}
      {kind === "telegram" && (
        <label>
          Chat ID <input name="chat" type="number" required />
        </label>
      )}
      <label>
        Lowest severity
        <select value={severity} onChange={(event) => setSeverity(event.currentTarget.value)}>
          {SEVERITIES.map((name) => (
            <option key={name}>{name}</option>
          ))}
        </select>
      </label>
      <label>
        Only with labels
        <input
          name="match"
          defaultValue={old?.routing?.match?.join(", ")}
          placeholder="team=storage, job!=test"
        />
      </label>
      <label>
        Sending nodes <input name="nodes" defaultValue={old?.nodes ?? ""} placeholder="all" />
      </label>
      <label>
        Address in links{" "}
        <input name="link" defaultValue={old?.link ?? ""} placeholder="automatic" />
      </label>
      <div class="whole">
        <button type="submit" disabled={busy}>
          Save receiver
        </button>
      </div>
      {error && (
        <p class="severe whole" role="alert">
          <Prose text={error} />
        </p>
      )}
    </form>
  );
}

const splitList = (text: string) => text.split(/\s*,\s*/).filter(Boolean);

function hostOf(url: string): string | undefined {
  return /:\/\/(?:[^/]*@)?(\[.*?\]|[^/:?]+)/.exec(url)?.[1];
}
