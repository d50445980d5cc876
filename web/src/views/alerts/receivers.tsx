// Listing, testing and removing receivers.

import { useState } from "preact/hooks";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import { Prose, Status } from "../../components";
import { REFRESH_MS, type Receiver } from "./api";
import { type Outcome, OutcomeNote } from "./form";
import { ReceiverForm } from "./receiver-form";

export function Receivers() {
  const { data, reload, ...status } = useQuery("alerts/receivers", {}, REFRESH_MS);
  const [adding, setAdding] = useState(false);
  const [outcome, setOutcome] = useState<Outcome>();
  const report = (outcome?: Outcome) => {
    setOutcome(outcome);
    reload();
  };
  const closeNew = (outcome?: Outcome) => {
    setAdding(false);
    report(outcome);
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
      <OutcomeNote outcome={outcome} />
      {adding && <ReceiverForm onClose={closeNew} />}
      {data?.length === 0 && <p class="warn">Nobody is notified of alerts yet.</p>}
      <ul>
        {data?.map((receiver) => (
          <Row key={receiver.name} receiver={receiver} all={data} report={report} />
        ))}
      </ul>
    </section>
  );
}

function Row(props: { receiver: Receiver; all: Receiver[]; report: (outcome?: Outcome) => void }) {
  const { receiver, report } = props;
  const { name, kind, target, owner, standbys, routing, revision } = receiver;
  const { run, busy, error } = useAction();
  /** The last action, whose result says nothing about another revision. */
  const [last, setLast] = useState<{ revision: string | undefined; success?: string }>();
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
  const attempt = (action: () => Promise<void>, success?: string) => async () => {
    setLast({ revision });
    if (await run(action)) setLast({ revision, success });
  };
  const remove = async () => {
    if (!confirm(removalQuestion(receiver, props.all))) return;
    await control("alerts/remove", { kind: "receiver", name });
    report({ text: `Removed the receiver ${name}.` });
  };
  const close = (outcome?: Outcome) => {
    setEditing(false);
    if (outcome) setLast(undefined);
    report(outcome);
  };

  const result = last?.revision === revision ? { success: last?.success, error } : {};
  const problem = result.error ?? receiver.error ?? (owner ? null : "No node that may send is up.");
  const details = [
    receiver.imported && "imported",
    routing?.severity !== "info" && `${routing?.severity} or worse`,
    routing?.match?.join(", "),
    routing?.routed_as && `gets the routes to ${routing.routed_as}`,
    receiver.jobs && "open to jobs",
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
          <span class="ok">{result.success}</span>{" "}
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
          <button type="button" aria-pressed={editing} onClick={() => setEditing(!editing)}>
            Edit
          </button>
          <button type="button" disabled={busy} onClick={attempt(remove)}>
            Remove
          </button>
        </div>
      )}
      {editing && <ReceiverForm receiver={receiver} onClose={close} />}
    </li>
  );
}

function removalQuestion({ name, routing, imported }: Receiver, all: Receiver[]): string {
  const routedAs = routing?.routed_as;
  const isLast = all.filter((one) => one.routing?.routed_as === routedAs).length === 1;
  return [
    `Remove the receiver ${name}? It will get no more alerts.`,
    routedAs && isLast && `The routes to ${routedAs} will then discard their alerts.`,
    imported && "The next import adds it again, unless you also remove it from its file.",
  ]
    .filter(Boolean)
    .join(" ");
}
