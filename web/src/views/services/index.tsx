// The instances of all registered services.

import { useState } from "preact/hooks";
import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Command, Empty, Prose, Status } from "../../components";
import { DataTable, wrapped } from "../../components/data-table";
import { matchesFilter } from "../../components/filter";
import { nodeUrl } from "../../dom";
import { DASH } from "../../units";
import "./services.css";

type Instance = Get["services"]["instances"][number];

const HEALTH_CLASSES = { healthy: "ok", starting: "dim", failing: "state-down" };
const COLUMNS = [
  "Node",
  "Address",
  wrapped("Health"),
  "Load per CPU",
  wrapped("Labels"),
  "Owner",
  "API",
];
const POLL_INTERVAL_MS = 2_000;
/** More services or rows would make the page slow, and one large service would hide the others. */
const SERVICES_MAX = 50;
const INITIAL_ROWS = 10;
const WARNINGS_MAX = 5;

export function Services() {
  const [filter, setFilter] = useState("");
  const { data, ...status } = useQuery("services", {}, POLL_INTERVAL_MS);

  const warnings = data?.warnings ?? [];
  const all = Map.groupBy(data?.instances ?? [], ({ name }) => name);
  const matching = (data?.instances ?? []).filter((one) =>
    matchesFilter(filter, [one.name, one.node, one.health, labels(one)]),
  );
  matching.sort((a, b) => Number(b.health === "failing") - Number(a.health === "failing"));
  const names = [...new Set(matching.map(({ name }) => name))];

  return (
    <div class="services">
      <h1>Services</h1>
      <Status {...status} />
      {warnings.slice(0, WARNINGS_MAX).map((warning) => (
        <p class="warn">
          <Prose text={warning} />
        </p>
      ))}
      {warnings.length > WARNINGS_MAX && (
        <p class="warn">And {warnings.length - WARNINGS_MAX} more like these.</p>
      )}
      {data?.instances.length === 0 ? (
        <Empty title={warnings.length ? "No services were found" : "No services are registered"}>
          <Command
            text="peermon service run web --port 8000 -- python3 -m http.server 8000"
            description="that runs and registers a program"
          />
        </Empty>
      ) : (
        <input
          type="search"
          aria-label="Filter services"
          placeholder="Filter by service, node, health or label"
          value={filter}
          onInput={(event) => setFilter(event.currentTarget.value)}
        />
      )}
      {names.slice(0, SERVICES_MAX).map((name) => (
        <Service
          key={name}
          name={name}
          instances={all.get(name)!}
          shown={matching.filter((one) => one.name === name)}
          isPartial={warnings.length > 0}
        />
      ))}
      {!!data?.instances.length && !matching.length && <p class="dim">No instance matches.</p>}
      {names.length > SERVICES_MAX && (
        <p class="dim">
          Showing {SERVICES_MAX} of {names.length} services. Use the filter to find others.
        </p>
      )}
    </div>
  );
}

/** The heading counts all `instances`, whatever the filter. With `isPartial`, there may be more. */
function Service(props: {
  name: string;
  instances: Instance[];
  shown: Instance[];
  isPartial: boolean;
}) {
  const healthy = props.instances.filter(({ health }) => health === "healthy").length;
  return (
    <section class="panel" aria-label={props.name}>
      <h2>
        {props.name}{" "}
        <span class={healthy ? "dim" : "state-down"}>
          {healthy} of {props.isPartial && "≥ "}
          {props.instances.length} healthy
        </span>
      </h2>
      <DataTable columns={COLUMNS} rows={props.shown.map(cells)} initialRows={INITIAL_ROWS} />
    </section>
  );
}

function cells(instance: Instance) {
  const { address, port, health, problem } = instance;
  return [
    <>
      <a href={nodeUrl(instance.node_id)}>{instance.node}</a>
      {instance.drained && <span class="warn"> drained</span>}
    </>,
    <code>{address.includes(":") ? `[${address}]:${port}` : `${address}:${port}`}</code>,
    <>
      <span class={HEALTH_CLASSES[health]}>{health}</span>
      {problem && <div class="dim">{problem}</div>}
    </>,
    instance.load?.toFixed(2) ?? DASH,
    labels(instance) || DASH,
    instance.owner,
    instance.api_url ? (
      <a href={instance.api_url} rel="noreferrer">
        description
      </a>
    ) : (
      DASH
    ),
  ];
}

function labels(instance: Instance): string {
  return Object.entries(instance.labels)
    .map(([key, value]) => `${key}=${value}`)
    .join(", ");
}
