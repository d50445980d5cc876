// The diagnosis and measurements of one test.

import { useQuery } from "../../api/endpoints";
import { Command, Empty, Prose } from "../../components";
import { DataTable, wrapped } from "../../components/data-table";
import { localTime } from "../../units";
import { VERDICTS } from "./types";

export function ReportPanel({ id }: { id: string }) {
  const { data: report, error } = useQuery("paths/report", { id });
  if (error)
    return (
      <Empty title="Cannot load this test">
        <Prose text={error} />
      </Empty>
    );
  if (!report) return <p class="dim">Loading the test…</p>;

  // The document describes the measurements only as an object.
  const hosts = report.measurements as Record<"a" | "b", { name: string }>;
  const [a, b] = [hosts.a.name, hosts.b.name];
  const places = { host_a: a, host_b: b, network: "the network" };
  const verdict = VERDICTS[report.verdict];
  return (
    <section class="panel" aria-label="Test result">
      <div class="panel-head">
        <h2>
          {a} to {b}: <span class={verdict.style}>{verdict.label}</span>
        </h2>
        <span class="dim">{localTime(report.time)}</span>
        <a href="#/network">Close</a>
      </div>
      <div class="path-columns">
        <div>
          {(report.verdict !== "problem" || report.partial) && (
            <p>{report.summary.replace(`${verdict.label}. `, "")}</p>
          )}
          {report.findings.map(({ command, ...finding }) => (
            <div key={finding.summary} class={`path-finding path-${finding.severity}`}>
              <h3>{finding.summary}</h3>
              <p class="dim">{finding.evidence.join(" ")}</p>
              <p class="dim">
                Severity: {finding.severity}. Where: {places[finding.domain]}
                {finding.contact && ` (contact: ${finding.contact})`}.
              </p>
              <p>{finding.advice.replace(command ?? "", "")}</p>
              {command && <Command text={command} description="that fixes this" />}
            </div>
          ))}
        </div>
        <DataTable
          columns={["Measurement", wrapped(`${a} to ${b}`), wrapped(`${b} to ${a}`)]}
          rows={report.overview.map((row) => [row.label, row.forward, row.reverse])}
        />
      </div>
    </section>
  );
}
