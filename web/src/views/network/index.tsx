// The Network view: path tests and the latency mesh.

import { useState } from "preact/hooks";
import { route } from "../../dom";
import { useQuery } from "../../api/endpoints";
import * as u from "../../units";
import { TestForm } from "./form";
import { Mesh } from "./mesh";
import { ReportPanel } from "./report";
import { type Pair, VERDICTS } from "./types";
import { Loading } from "../../components";
import "./network.css";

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
      <TestForm pair={pair} onChange={setPair} />
      {id && <ReportPanel id={id} />}
      <Mesh onSelect={select} />
      <RecentTests key={id} />
    </div>
  );
}

function RecentTests() {
  const { data, error } = useQuery("paths", {
    limit: 20,
  });
  const rate = (value: number | null | undefined) => (value == null ? u.DASH : u.bits(value));
  return (
    <section class="panel" aria-label="Recent tests">
      <h2>Recent tests</h2>
      {!data && !error && <Loading />}
      {(error || data?.warning) && <p class="warn">{error || data?.warning}</p>}
      {data?.tests.length === 0 && <p class="dim">No test has been run yet.</p>}
      {!!data?.tests.length && (
        <table class="plain">
          <thead>
            <tr>
              <th>Path</th>
              <th>Time</th>
              <th>Result</th>
              <th class="number">Forward</th>
              <th class="number">Reverse</th>
            </tr>
          </thead>
          <tbody>
            {data.tests.map((test) => (
              <tr key={test.id}>
                <th>
                  <a href={`#/network/${test.id}`}>
                    {test.a} to {test.b}
                  </a>
                </th>
                <td>{new Date(test.time * 1000).toLocaleString()}</td>
                <td class={VERDICTS[test.verdict].style}>
                  {test.rule?.replaceAll("_", " ") ?? VERDICTS[test.verdict].label}
                  {test.capped && " (capped)"}
                </td>
                <td class="number">{rate(test.forward_bits_per_second)}</td>
                <td class="number">{rate(test.reverse_bits_per_second)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
    </section>
  );
}
