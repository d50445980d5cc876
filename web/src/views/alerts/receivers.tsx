// Listing, testing and removing receivers.

import { useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import { Prose, Status } from "../../components";
import { REFRESH_MS, type Receiver } from "./api";
import { ReceiverForm } from "./receiver-form";
import { Warnings } from "./warnings";

export function Receivers() {
  const { data, reload, ...status } = useQuery("alerts/receivers", {}, REFRESH_MS);
  const [adding, setAdding] = useState(false);
  const [warnings, setWarnings] = useState<string[]>([]);
  const onChange = (warnings: string[]) => {
    setWarnings(warnings);
    setAdding(false);
    reload();
  };
  return (
    <section class="panel" aria-label="Receivers">
      <div class="panel-head">
        <h2>Receivers</h2>
        {mayAdminister.value && (
          <button type="button" aria-pressed={adding} onClick={() => setAdding(!adding)}>
            New receiver
          </button>
        )}
      </div>
      <Status {...status} />
      <Warnings warnings={warnings} />
      {adding && <ReceiverForm taken={data?.map(({ name }) => name)} onSaved={onChange} />}
      {data?.length === 0 && <p class="warn">Nobody is notified of alerts yet.</p>}
      <ul>
        {data?.map((receiver) => (
          <Row key={receiver.name} receiver={receiver} onChange={onChange} />
        ))}
      </ul>
    </section>
  );
}

function Row(props: { receiver: Receiver; onChange: (warnings: string[]) => void }) {
  const { receiver, onChange } = props;
  const { name, kind, target, owner, standbys, routing } = receiver;
  const { run, busy, error } = useAction();
  const [success, setSuccess] = useState("");
  const [editing, setEditing] = useState(false);

  const test = async () => {
    const [trial] = await control("alerts/receivers/test", { name });
    if (trial?.error) throw new Error(trial.error);
  };
  const check = async () => {
    const checks = await control("alerts/receivers/check", { name });
    const failures = checks.filter(
      ({ outcome }) => outcome === "failed" || outcome === "unchecked",
    );
    const texts = failures.map(({ nodes, detail }) => `${nodes.join(", ") || name}: ${detail}`);
    if (texts.length > 0) throw new Error(texts.join("; "));
  };
  const attempt = (action: () => Promise<void>, text: string) => () =>
    run(action).then((hasSucceeded) => setSuccess(hasSucceeded ? text : ""));
  const remove = async () => {
    if (!confirm(`Remove the receiver ${name}? It will get no more alerts.`)) return;
    await control("alerts/remove", { kind: "receiver", name });
    onChange([]);
  };
  const onSaved = (warnings: string[]) => {
    setEditing(false);
    onChange(warnings);
  };

  // The form would lose these settings, which the daemon does not show.
  const hidden = Object.keys({ ...receiver.http_config, ...receiver.options });
  const fitsForm = !routing?.routed_as && hidden.every((name) => name === "chat_id");
  const problem = error ?? receiver.error ?? (owner ? null : "No node that may send is up.");
  const details = [
    routing?.severity !== "info" && `${routing?.severity} or worse`,
    routing?.match?.join(", "),
    routing?.routed_as && `gets the routes to ${routing.routed_as}`,
    receiver.record_only && "messages are only recorded",
    owner && `sent by ${[owner, ...standbys].join(", or else ")}`,
    receiver.home && `its address is local to ${receiver.home}`,
  ];
  return (
    <li class="alert-row">
      <div class="alert-text">
        <b>{name}</b> {kind} <code>{target}</code> {receiver.to?.join(", ")}
        <p class="dim">{details.filter(Boolean).join(" · ")}</p>
        <p role="status">
          <span class="ok">{success}</span>{" "}
          <span class="severe">{problem && <Prose text={problem} />}</span>
        </p>
      </div>
      {mayAdminister.value && (
        <div class="alert-buttons">
          <button
            type="button"
            disabled={busy}
            onClick={attempt(test, "The trial message was accepted.")}
          >
            Test
          </button>
          <button
            type="button"
            disabled={busy}
            onClick={attempt(check, "Every running sender reaches it.")}
          >
            Check senders
          </button>
          {fitsForm && (
            <button type="button" aria-pressed={editing} onClick={() => setEditing(!editing)}>
              Edit
            </button>
          )}
          <button type="button" disabled={busy} onClick={() => run(remove)}>
            Remove
          </button>
        </div>
      )}
      {editing && <ReceiverForm receiver={receiver} onSaved={onSaved} />}
    </li>
  );
}
