// The Compare view: the nodes that differ from similar ones, like `peermon compare`.

import { useMemo } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { table } from "../../cluster/store";
import { Command, Prose, Status, shellQuote, Unanswered } from "../../components";
import { DataTable, numeric, wrapped } from "../../components/data-table";
import { LARGE_CLUSTER, setParameters } from "../../components/history/api";
import { PanelBox } from "../../components/panels";
import type { Line } from "../../components/panels/types";
import { nodeUrl, route } from "../../dom";
import * as u from "../../units";
import { periodUrl } from "../node/moment";
import "./compare.css";

type Comparison = Get["compare"];
type Finding = Comparison["findings"][number];

const FIELDS = {
  node: "Node",
  nodes: "Node set or group",
  job: "Job ID",
  query: "PromQL, such as a throughput",
};
/** Seconds, and their names. The default is the last 10 minutes, or the time of the job. */
const PERIODS = { "": "Default period", "3600": "One hour", "86400": "One day" };
const POLL_INTERVAL_MS = 15_000;
const CHARTS_MAX = 6;
/** The nodes of a finding that get a link. */
const LINKS_MAX = 5;

export const compareUrl = (params: Record<string, string>) =>
  `#/compare?${new URLSearchParams(params)}`;

export function Compare() {
  const get = (name: string) => route.value.query.get(name)?.trim() || null;
  const params = Object.fromEntries([...Object.keys(FIELDS), "last", "to"].map((n) => [n, get(n)]));
  // A comparison reads every node, so a large cluster repeats it only on request.
  const interval = params.to || table.nodes.size > LARGE_CLUSTER ? undefined : POLL_INTERVAL_MS;
  const { data, reload, ...status } = useQuery("compare", params, interval);

  const submit = (event: Event) => {
    event.preventDefault();
    setParameters(Object.fromEntries(new FormData(event.currentTarget as HTMLFormElement)));
    reload();
  };
  return (
    <div class="compare">
      <section class="panel" aria-label="Comparison">
        <h1>Compare similar nodes</h1>
        <form key={JSON.stringify(params)} onSubmit={submit}>
          {Object.entries(FIELDS).map(([name, label]) => (
            <input
              type="text"
              name={name}
              aria-label={label}
              placeholder={label}
              defaultValue={params[name] ?? ""}
            />
          ))}
          <select name="last" aria-label="Period">
            {Object.entries(PERIODS).map(([seconds, title]) => (
              <option value={seconds} selected={seconds === (params.last ?? "")}>
                {title}
              </option>
            ))}
          </select>
          <button type="submit">Compare</button>
          {params.to && (
            <button type="button" onClick={() => setParameters({ to: null })}>
              End the period now
            </button>
          )}
        </form>
        <Status {...status} />
        <Unanswered nodes={data?.unanswered} />
        {data?.warnings.map((warning) => (
          <p class="warn">
            <Prose text={warning} />
          </p>
        ))}
        {data && <Findings comparison={data} />}
        <Command text={command(params)} description="for this comparison" />
      </section>
      {data && <Details comparison={data} />}
    </div>
  );
}

function command({ node, last, to, ...flags }: Record<string, string | null>): string {
  const words = ["peermon compare", node && shellQuote(node)];
  for (const [name, value] of Object.entries(flags)) {
    words.push(value && `--${name} ${shellQuote(value)}`);
  }
  words.push(last && `--last ${shellQuote(`${last}s`)}`);
  words.push(to && `--until ${shellQuote(u.localTime(Number(to)))}`);
  return words.filter(Boolean).join(" ");
}

function Findings({ comparison }: { comparison: Comparison }) {
  const { summary, findings, from, to } = comparison;
  const isPast = ["to", "job"].some((name) => route.value.query.get(name));
  const urlOf = (node: string) => (isPast ? periodUrl(node, from, to) : nodeUrl(node));
  return (
    <>
      <p class={findings.length ? "warn" : ""}>{summary}</p>
      <p class="dim">
        From {u.localTime(from)} to {u.localTime(to)}
      </p>
      <DataTable
        columns={[
          "Nodes",
          "What differs",
          wrapped("Value"),
          wrapped("Usual"),
          numeric("Deviation"),
          numeric("Compared with"),
        ]}
        rows={findings.map(({ nodes, subject, value, usual, outlier, peers }) => [
          <NodeLinks nodes={nodes} urlOf={urlOf} />,
          subject,
          value,
          usual,
          u.optional(outlier?.deviation, u.percent),
          u.integer(peers),
        ])}
      />
    </>
  );
}

function NodeLinks({ nodes, urlOf }: { nodes: string[]; urlOf: (node: string) => string }) {
  return (
    <>
      {nodes.slice(0, LINKS_MAX).map((node) => (
        <div>
          <a href={urlOf(node)}>{node}</a>
        </div>
      ))}
      {nodes.length > LINKS_MAX && <div class="dim">and {nodes.length - LINKS_MAX} more</div>}
    </>
  );
}

function Details({ comparison: { findings, groups, omitted } }: { comparison: Comparison }) {
  const outliers = findings.filter(({ outlier }) => outlier).slice(0, CHARTS_MAX);
  return (
    <>
      {outliers.length > 0 && (
        <div class="panel-grid">
          {outliers.map((finding) => (
            <Evidence key={`${finding.nodes} ${finding.subject}`} finding={finding} />
          ))}
        </div>
      )}
      <section class="panel" aria-label="Groups">
        <h2>Groups</h2>
        <DataTable
          columns={[wrapped("Nodes"), wrapped("Hardware"), wrapped("Measured"), wrapped("Mixed")]}
          rows={groups.map(({ node_set, hardware, measured, mixed }) => [
            node_set,
            hardware,
            measured.join(", ") || u.DASH,
            mixed.join(". ") || u.DASH,
          ])}
        />
      </section>
      {omitted.length > 0 && (
        <section class="panel" aria-label="Not compared">
          <h2>Not compared</h2>
          <DataTable
            columns={[wrapped("Nodes"), wrapped("What, and why")]}
            rows={omitted.map(({ node_set, reason }) => [node_set, reason])}
          />
        </section>
      )}
    </>
  );
}

/** Draws an outlier's values against the median of the similar nodes. */
function Evidence({ finding }: { finding: Finding }) {
  const frame = useMemo(() => {
    const { points, unit } = finding.outlier!;
    const common = { labels: {}, query: 0, unit };
    const lines: Line[] = [
      { ...common, name: finding.nodes[0]!, values: points.map(({ value }) => value) },
      { ...common, name: "median", values: points.map(({ usual }) => usual), dashed: true },
    ];
    return { times: points.map(({ time }) => time), lines };
  }, [finding]);
  const title = `${finding.nodes[0]}: ${finding.subject}`;
  return <PanelBox panel={{ title, queries: [] }} loaded={{ frame, warnings: [] }} />;
}
