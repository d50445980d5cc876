// The hardware faults of a node. The panel exists only while there are some.

import { daemonTime } from "../../api/client";
import { control, useAction, useQuery } from "../../api/endpoints";
import { mayAdminister } from "../../api/session";
import type { Get } from "../../api/types";
import type { Node } from "../../cluster/store";
import { Prose, Status } from "../../components";
import * as u from "../../units";

const POLL_INTERVAL_MS = 3_000;

type Fault = Get["faults"]["faults"][number];

const EFFECTS: Record<Fault["effect"], string> = {
  record: "No effect on placement",
  device: "The device is not offered",
  degraded: "The node is degraded",
  avoid: "The node is avoided",
};

export function Faults({ node }: { node: Node }) {
  const { name, id } = node.view;
  const { data, reload } = useQuery(node.up ? "faults" : null, { nodes: name }, POLL_INTERVAL_MS);
  const action = useAction();
  if (!data?.faults.length) return null;

  const acknowledge = async (device: string) => {
    await action.run(() => control("faults/acknowledge", { node: id, device }));
    reload();
  };
  return (
    <section class="panel" aria-label="Hardware faults">
      <h2>Hardware faults</h2>
      {data.faults.map((fault) => (
        <div key={fault.id}>
          <p class={style(fault)}>
            <b>{fault.reason}</b>
          </p>
          {fault.evidence && <p>Evidence: {fault.evidence}</p>}
          <p>
            <Prose text={fault.next_step} />
          </p>
          <p class="dim">
            {fault.acknowledged_by
              ? `Acknowledged by ${fault.acknowledged_by}`
              : EFFECTS[fault.effect]}
            . Began {u.seconds(Math.max(0, daemonTime() - fault.since))} ago, and clears{" "}
            {fault.clears}.{" "}
            {!fault.acknowledged_by && mayAdminister.value && (
              <button
                type="button"
                disabled={action.busy}
                onClick={() => acknowledge(fault.device)}
              >
                Acknowledge {fault.device}
              </button>
            )}
          </p>
        </div>
      ))}
      <Status loading={false} error={action.error} />
    </section>
  );
}

function style(fault: Fault): string {
  if (fault.acknowledged_by) return "dim";
  return fault.effect === "record" ? "warn" : "severe";
}
