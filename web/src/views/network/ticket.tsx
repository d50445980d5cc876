// Creates a ticket, with which a host outside the cluster runs one test against this node.

import { useState } from "preact/hooks";
import { control, useAction } from "../../api/endpoints";
import type { Post } from "../../api/types";
import { Command, Prose, shellQuote } from "../../components";
import * as u from "../../units";

const TTL_SECONDS = 3600;

export function TicketPanel() {
  const [ticket, setTicket] = useState<Post["paths/ticket"]>();
  const { run, busy, error } = useAction();
  const create = async () => setTicket(await control("paths/ticket", { ttl_seconds: TTL_SECONDS }));

  return (
    <section class="panel" aria-label="Test from outside the cluster">
      <h2>Test from outside the cluster</h2>
      <div class="path-fields">
        <button type="button" disabled={busy} onClick={() => void run(create)}>
          Create ticket
        </button>
        <span class="dim">A ticket lets any machine run one test against this node.</span>
      </div>
      {ticket && (
        <>
          <Command text={`peermon path ${shellQuote(ticket.url)}`} description="for the visitor" />
          <p class="dim">
            Valid until {u.localTime(ticket.expires)}. The command needs Linux, but neither root nor
            a daemon. In a browser, the same URL runs a more limited test.
          </p>
        </>
      )}
      {error && (
        <p class="severe" role="alert">
          <Prose text={error} />
        </p>
      )}
    </section>
  );
}
