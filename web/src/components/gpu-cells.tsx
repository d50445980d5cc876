// One cell for each GPU of a node: its state, utilisation, memory and user.

import type { Get } from "../api/types";
import * as u from "../units";
import "./gpu-cells.css";

export type Gpu = Get["gpus"]["gpus"][number];

export const hasFailed = (gpu: Gpu) => gpu.state === "faulty" || gpu.state === "lost";

export const usersOf = (gpu: Gpu) =>
  [...new Set(gpu.holders.flatMap((holder) => holder.user ?? []))].join(", ");

export const memoryOf = (gpu: Gpu) =>
  `${u.optional(gpu.mem_used, u.bytes)} of ${u.optional(gpu.mem_total, u.bytes)}`;

export function GpuCells({ gpus }: { gpus: Gpu[] }) {
  return (
    <ul class="gpu-cells">
      {gpus.map((gpu) => (
        <li key={gpu.index} class={`gpu-${gpu.state}`} title={describe(gpu)}>
          <p>
            <small>GPU {gpu.index}</small> <b>{headline(gpu)}</b>
          </p>
          <p>
            <span>{usersOf(gpu)}</span>{" "}
            <small>
              {u.optional(gpu.state === "free" ? gpu.mem_total : gpu.mem_used, u.bytes)}
            </small>
          </p>
          {!!gpu.shares?.length && (
            <p>
              <small>{u.count(gpu.shares.length, "share")}</small>{" "}
              <small>{u.bytes(gpu.shares.reduce((sum, share) => sum + share.granted, 0))}</small>
            </p>
          )}
          {gpu.state === "busy" && <i style={{ width: `${(gpu.busy ?? 0) * 100}%` }} />}
        </li>
      ))}
    </ul>
  );
}

function headline({ state, busy, idle_seconds }: Gpu): string {
  if (state === "busy") return u.optional(busy, u.percent);
  return idle_seconds == null ? state : `idle ${u.seconds(Math.max(1, idle_seconds))}`;
}

const describe = (gpu: Gpu) =>
  [gpu.model, gpu.state, gpu.reason, memoryOf(gpu), usersOf(gpu)].filter(Boolean).join("\n");
