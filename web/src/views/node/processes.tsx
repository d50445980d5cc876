// The processes panel: resource usage by process, user and GPU.

import * as u from "../../units";
import type { ProcessesResponse } from "../../api/types";

const formatOrDash = (v: number | null | undefined, format: (v: number) => string) =>
  v == null ? u.DASH : format(v);
/** Formats CPU usage as top(1) does, where 100 % is one CPU. */
const formatCpu = (v: number) => `${(v * 100).toFixed(v < 0.1 ? 1 : 0)} %`;

/** Returns the details that have no column of their own. */
function processTooltip(p: ProcessesResponse["processes"][number]): string {
  const threads = p.threads ? `${p.threads} thread${p.threads === 1 ? "" : "s"}` : "";
  const since =
    typeof p.running_seconds === "number" ? `running for ${u.seconds(p.running_seconds)}` : "";
  return [p.state, threads, since, p.parent && `parent ${p.parent}`].filter(Boolean).join(", ");
}

export function Processes({
  response,
  title = "Processes and users",
}: {
  response: ProcessesResponse;
  title?: string;
}) {
  // The node replays a trace or has process tracking disabled.
  if (response.processes.length === 0 && response.users.length === 0) return null;
  return (
    <section class="panel processes" aria-label={title}>
      <div class="panel-head">
        <h2>{title}</h2>
        <span class="dim">
          top consumers among {u.integer(response.tracked)} processes; 100 % = one CPU
        </span>
      </div>
      <div class="columns-2">
        <div class="scroll" tabIndex={0} role="group" aria-label="Processes">
          <table class="plain">
            <thead>
              <tr>
                <th scope="col">process</th>
                <th scope="col">user</th>
                <th scope="col" class="number">
                  CPU
                </th>
                <th scope="col" class="number">
                  memory
                </th>
                <th scope="col" class="number wide-only">
                  reads
                </th>
                <th scope="col" class="number wide-only">
                  writes
                </th>
              </tr>
            </thead>
            <tbody>
              {response.processes.map((p) => (
                <tr key={p.pid} title={processTooltip(p)}>
                  <th scope="row">
                    {p.command ?? "hidden"} <span class="dim">{p.pid}</span>
                  </th>
                  <td>{p.user ?? "hidden"}</td>
                  <td class="number">{formatOrDash(p.cpus, formatCpu)}</td>
                  <td class="number">{u.bytes(p.mem)}</td>
                  <td class="number wide-only">{formatOrDash(p.read, u.rate)}</td>
                  <td class="number wide-only">{formatOrDash(p.written, u.rate)}</td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
        <div>
          {response.users.length > 0 && (
            <table class="plain">
              <thead>
                <tr>
                  <th scope="col">user</th>
                  <th scope="col" class="number">
                    processes
                  </th>
                  <th scope="col" class="number">
                    CPU
                  </th>
                  <th scope="col" class="number">
                    memory
                  </th>
                </tr>
              </thead>
              <tbody>
                {response.users.map((usage) => (
                  <tr key={usage.user}>
                    <th scope="row">{usage.user}</th>
                    <td class="number">{u.integer(usage.processes)}</td>
                    <td class="number">{formatCpu(usage.cpus)}</td>
                    <td class="number">{u.bytes(usage.mem)}</td>
                  </tr>
                ))}
              </tbody>
            </table>
          )}
          {response.gpus.length > 0 && (
            <table class="plain">
              <thead>
                <tr>
                  <th scope="col">GPU</th>
                  <th scope="col">process</th>
                  <th scope="col">user</th>
                  <th scope="col" class="number">
                    memory
                  </th>
                </tr>
              </thead>
              <tbody>
                {response.gpus.map((g) => (
                  <tr key={`${g.gpu} ${g.pid}`}>
                    <th scope="row">{g.gpu}</th>
                    <td>
                      {g.command ?? "hidden"} <span class="dim">{g.pid}</span>
                    </td>
                    <td>{g.user ?? "hidden"}</td>
                    <td class="number">{formatOrDash(g.mem, u.bytes)}</td>
                  </tr>
                ))}
              </tbody>
            </table>
          )}
        </div>
      </div>
    </section>
  );
}
