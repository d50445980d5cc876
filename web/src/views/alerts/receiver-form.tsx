// The form of a receiver.

import { control, query } from "../../api/endpoints";
import { type Receiver, SEVERITIES, type Severity } from "./api";
import { FormError, type Outcome, useForm } from "./form";
import { type ReceiverFields, receiverFields, receiverRequest } from "./receiver-fields";

type Kind = Receiver["kind"];
type TextField = Exclude<keyof ReceiverFields, "kind" | "severity" | "record_only" | "jobs">;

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

/** Edits `receiver`, or else a new receiver. */
export function ReceiverForm(props: { receiver?: Receiver; onClose: (outcome?: Outcome) => void }) {
  const { stored, fields, edit, submit, busy, error } = useForm({
    stored: props.receiver,
    fieldsOf: receiverFields,
    fetch: async () =>
      (await query("alerts/receivers")).find(({ name }) => name === props.receiver?.name),
    async save(receiver, edits) {
      const request = receiverRequest(receiver, edits);
      const { warnings, differences } = await control("alerts/receivers/save", request);
      const text = differences?.length
        ? `Saved the receiver ${request.name}.`
        : `The receiver ${request.name} is unchanged.`;
      props.onClose({ text, warnings });
    },
  });
  const { kind } = fields;
  const routedAs = stored?.routing?.routed_as;
  const keepsTarget = !!stored && !receiverFields(stored).target;
  const hidden = Object.keys({ ...stored?.http_config, ...stored?.options });

  const input = (field: TextField, placeholder: string, required = false) => (
    <input
      value={fields[field]}
      placeholder={placeholder}
      required={required}
      readOnly={field === "name" && !!stored}
      autocomplete="off"
      spellcheck={false}
      onInput={(event) => edit({ [field]: event.currentTarget.value })}
    />
  );

  return (
    <form class="alert-form alert-editor" aria-label="Receiver editor" onSubmit={submit}>
      {stored?.imported && (
        <p class="warn whole">
          The next <code>peermon import</code> undoes what you change here. To keep a change, also
          make it in Alertmanager's file.
        </p>
      )}
      <label>Name {input("name", "", true)}</label>
      <label>
        Kind
        <select
          value={kind}
          disabled={!!stored}
          onChange={(event) => edit({ kind: event.currentTarget.value as Kind })}
        >
          {Object.entries(KINDS).map(([value, [label]]) => (
            <option key={value} value={value}>
              {label}
            </option>
          ))}
        </select>
      </label>
      <label class="half">
        {TARGET_NAMES[kind] ?? "URL"}
        {keepsTarget && " (secret; leave it empty to keep it)"}
        {input("target", keepsTarget ? "unchanged" : KINDS[kind][1], !keepsTarget)}
      </label>
      {kind === "smtp" && (
        <>
          <label>Recipients {input("to", "", true)}</label>
          <label>Sender (optional) {input("from", "")}</label>
        </>
      )}
      {kind === "telegram" && (
        <label>Chat ID {input("chat", stored ? "unchanged" : "", !stored)}</label>
      )}
      {!routedAs && kind !== "heartbeat" && (
        <>
          <label>
            Lowest severity
            <select
              value={fields.severity}
              onChange={(event) => edit({ severity: event.currentTarget.value as Severity })}
            >
              {SEVERITIES.map((name) => (
                <option key={name}>{name}</option>
              ))}
            </select>
          </label>
          <label>Only with labels {input("match", "team=storage, job!=test")}</label>
        </>
      )}
      <label>Sending nodes {input("nodes", "all")}</label>
      <label>Address in links {input("link", "automatic")}</label>
      {routedAs && (
        <p class="dim whole">
          It gets what the <a href="#/alerts/routes">routes</a> send to {routedAs}. To change those,
          edit Alertmanager's file and import it again.
        </p>
      )}
      {hidden.length > 0 && (
        <p class="dim whole">It keeps these settings, which are not shown: {hidden.join(", ")}.</p>
      )}
      <FormError error={error} />
      <div class="whole alert-buttons">
        <button type="submit" disabled={busy}>
          Save receiver
        </button>
        <button type="button" onClick={() => props.onClose()}>
          Cancel
        </button>
        <label class="alert-switch">
          <input
            type="checkbox"
            checked={fields.record_only}
            onChange={(event) => edit({ record_only: event.currentTarget.checked })}
          />
          Only record messages, and send none
        </label>
        {(fields.jobs || (kind !== "heartbeat" && kind !== "pagerduty")) && (
          <label class="alert-switch">
            <input
              type="checkbox"
              checked={fields.jobs}
              onChange={(event) => edit({ jobs: event.currentTarget.checked })}
            />
            Send users' messages about ended jobs
          </label>
        )}
      </div>
    </form>
  );
}
