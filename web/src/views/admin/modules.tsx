// The panel for WebAssembly and eBPF modules.

import { control } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { wrapped } from "../../components/data-table";
import { DASH } from "../../units";
import { Action, Form, Panel, useList } from "./panel";

type Instance = Module["instances"][number];
type Module = Get["modules"][number];

/** More nodes than this are shown as a count. */
const NAMES_MAX = 4;
const FILE_BYTES_MAX = 1 << 20;

export function Modules() {
  const list = useList("modules");

  const edit = async ({ name, params }: Module) => {
    const text = prompt(`Parameters of ${name}`, formatParams(params));
    if (text === null || text === formatParams(params)) return undefined;
    await control("modules/set", { name, params: parseParams(text) });
    return `Changed the parameters of ${name}.`;
  };

  return (
    <Panel
      title="Modules"
      list={list}
      empty="None. A module is WebAssembly or eBPF code that publishes metrics and events."
      columns={[wrapped("Module"), "Nodes", wrapped("State"), wrapped("Parameters"), "Actions"]}
      row={(module) => [
        <div title={`SHA-256 ${module.sha256}`}>
          <b>{module.name}</b> {module.kind === "wasm" ? "WebAssembly" : "eBPF"}
          <div class="dim">{module.description}</div>
          <div class="dim">
            {module.inputs.length > 0 && `Reads ${module.inputs.join(", ")}. `}
            {module.metrics.length > 0 && `Publishes ${module.metrics.join(", ")}.`}
          </div>
        </div>,
        module.nodes,
        <States instances={module.instances} />,
        formatParams(module.params) || DASH,
        <>
          {Object.keys(module.params).length > 0 && (
            <Action list={list} label="Edit" run={() => edit(module)} />
          )}
          {module.instances.some((instance) => instance.state === "disabled") && (
            <Action
              list={list}
              label="Retry"
              run={() =>
                control("modules/set", { name: module.name }).then(
                  () => `Restarted ${module.name}.`,
                )
              }
            />
          )}
          <Action
            list={list}
            label="Remove"
            question={`Stop ${module.name} on all nodes?`}
            run={() =>
              control("modules/remove", { name: module.name }).then(() => `Removed ${module.name}.`)
            }
          />
        </>,
      ]}
    >
      <Form list={list} label="Deploy" submit={deploy}>
        <input name="file" type="file" accept=".wasm,.o" aria-label="Module file" required />
        <input name="name" aria-label="Module name" placeholder="Name (from the file)" />
        <input name="nodes" aria-label="Nodes to run on" placeholder="All nodes" />
        <input name="inputs" aria-label="Module input" placeholder="Input selector" />
        <input name="params" aria-label="Module parameters" placeholder="key=number …" />
      </Form>
    </Panel>
  );
}

/** Shows one line for each combination of state and reason. */
function States({ instances }: { instances: Instance[] }) {
  const groups = new Map<string, Instance[]>();
  for (const instance of instances) {
    const key = `${instance.state} ${instance.reason}`;
    if (!groups.get(key)?.push(instance)) groups.set(key, [instance]);
  }

  const lines = [...groups.values()].map((group) => {
    const { state, reason } = group[0]!;
    const names = group.map((instance) => instance.node);
    const dropped = group.reduce((sum, instance) => sum + (instance.usage?.dropped ?? 0), 0);
    return (
      <div>
        <span class={state === "running" ? "ok" : "warn"}>{state}</span> on{" "}
        {names.length > NAMES_MAX ? `${names.length} nodes` : names.join(", ")}
        {dropped > 0 && `, ${dropped} dropped`}
        {reason && <div class="dim">{reason}</div>}
      </div>
    );
  });
  return <div>{lines.length ? lines : "No node matches."}</div>;
}

async function deploy(fields: Record<string, FormDataEntryValue>) {
  const file = fields.file as File;
  if (file.size > FILE_BYTES_MAX) throw new Error("the module is larger than 1 MiB");
  const bytes = new Uint8Array(await file.arrayBuffer());
  const name = fields.name || file.name.split(".")[0]!.toLowerCase().replaceAll("-", "_");
  await control("modules/deploy", {
    name,
    file: btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")),
    nodes: fields.nodes || null,
    inputs: fields.inputs ? [fields.inputs] : [],
    params: parseParams(fields.params as string),
  });
  return `Deployed ${name}.`;
}

function formatParams(params: Module["params"]): string {
  return Object.entries(params)
    .map((entry) => entry.join("="))
    .join(" ");
}

function parseParams(text: string): Module["params"] {
  const entries = (text.match(/[^\s,]+/g) ?? []).map((word) => {
    const [name, value] = word.split("=");
    if (!value || !Number.isFinite(Number(value)))
      throw new Error(`expected a parameter such as threshold=4, got "${word}"`);
    return [name, Number(value)];
  });
  return Object.fromEntries(entries);
}
