// The Network view: path tests and the latency mesh.

import { useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import { mayAct, mayAdminister } from "../../api/session";
import { table } from "../../cluster/store";
import { Prose, SignInHint, Status } from "../../components";
import { DataTable, numeric, wideOnly, wrapped } from "../../components/data-table";
import { LARGE_CLUSTER } from "../../components/history/api";
import { route } from "../../dom";
import * as u from "../../units";
import { TestForm } from "./form";
import { Mesh } from "./mesh";
import { ReportPanel } from "./report";
import { TicketPanel } from "./ticket";
import { type Pair, VERDICTS } from "./types";
import "./network.css";

const REFRESH_MS = 10_000;

export function Network() {
  const id = route.value.param;
  const [pair, setPair] = useState<Pair>(["", ""]);
  const select = (selected: Pair) => {
    setPair(selected);
    document.getElementById("path-run")?.focus();
  };
  return (
    <div class="paths">
      <h1 class="hidden">Network</h1>
      {mayAct.value && <TestForm pair={pair} onChange={setPair} />}
      <SignInHint to="test a path" needs="user" />
      {id && <ReportPanel id={id} />}
      <Mesh onSelect={select} />
      <RecentTests key={id} />
      {mayAdminister.value && <TicketPanel />}
    </div>
  );
}

function RecentTests() {
  const { data, ...status } = useQuery(
    "paths",
    { limit: 20 },
    table.nodes.size > LARGE_CLUSTER ? undefined : REFRESH_MS,
  );
  return (
    <section class="panel" aria-label="Recent tests">
      <h2>Recent tests</h2>
      <Status {...status} />
      {data?.warning && (
        <p class="warn">
          <Prose text={data.warning} />
        </p>
      )}
      {data?.tests.length === 0 && <p class="dim">No test has been run yet.</p>}
      <DataTable
        columns={[
          wrapped("Path"),
          wideOnly("Time"),
          wrapped("Result"),
          numeric("Forward"),
          numeric("Reverse"),
        ]}
        rows={data?.tests.map((test) => [
          <a href={`#/network/${test.id}`}>
            {test.a} to {test.b}
          </a>,
          u.localTime(test.time),
          <span class={VERDICTS[test.verdict].style}>
            {test.rule?.replaceAll("_", " ") ?? VERDICTS[test.verdict].label}
            {test.capped && " (capped)"}
          </span>,
          u.optional(test.forward_bits_per_second, u.bits),
          u.optional(test.reverse_bits_per_second, u.bits),
        ])}
      />
    </section>
  );
}
