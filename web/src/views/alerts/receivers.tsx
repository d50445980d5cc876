// The receivers and their trial messages.

import { useState } from "preact/hooks";
import { Command, Status } from "../../components";
import { control, useAction, useQuery } from "../../api/endpoints";
import { REFRESH_MS, type Receiver } from "./api";

export function Receivers() {
  const { data, ...status } = useQuery("alerts/receivers", {}, REFRESH_MS);
  return (
    <section class="panel" aria-label="Receivers">
      <h2>Receivers</h2>
      <Status {...status} />
      {data?.length === 0 && (
        <>
          <p class="warn">
            Nobody is notified of alerts yet. Add a webhook, mail or chat receiver:
          </p>
          <Command text="peermon alert receiver add ops --webhook URL" description="the command" />
        </>
      )}
      <ul>
        {data?.map((receiver) => (
          <Row key={receiver.name} receiver={receiver} />
        ))}
      </ul>
    </section>
  );
}

function Row({ receiver }: { receiver: Receiver }) {
  const { name, kind, target, owner, standbys } = receiver;
  const { run, busy, error } = useAction();
  const [accepted, setAccepted] = useState(false);
  const test = async () => {
    const [trial] = await control("alerts/receivers/test", { name });
    if (trial?.error) throw new Error(trial.error);
  };
  const problem = error ?? receiver.error ?? (owner ? null : "No node that may send is up.");
  return (
    <li class="alert-row">
      <div class="alert-text">
        <b>{name}</b> {kind} <code>{target}</code>
        {owner && <p class="dim">sent by {[owner, ...standbys].join(", or else ")}</p>}
        <p class={problem ? "severe" : "ok"} role="status">
          {problem ?? (accepted && "The trial message was accepted.")}
        </p>
      </div>
      <button type="button" disabled={busy} onClick={() => run(test).then(setAccepted)}>
        Test
      </button>
    </li>
  );
}
