// The current values of a node and of its GPUs.

import { useQuery } from "../../api/endpoints";
import { memoryUsed, traffic } from "../../cluster/levels";
import { type Node, tick } from "../../cluster/store";
import { Card, RatioCard } from "../../components/card";
import { GpuCells } from "../../components/gpu-cells";
import { THRESHOLDS, troubleAt } from "../../thresholds";
import * as u from "../../units";

const GPU_POLL_INTERVAL_MS = 3_000;

export function CurrentValues({ node }: { node: Node }) {
  void tick.value;
  // The last values of a node that is not up are not current.
  const values = {
    vital: (name: string) => (node.up ? node.vital(name) : null),
    fact: (name: string) => node.fact(name),
  };
  const rate = (name: string) => u.optional(values.vital(name), u.vitalRate);
  const temperature = values.vital("temperature.max");
  const { capacity } = THRESHOLDS;
  return (
    <>
      <div class="cards compact" role="group" aria-label="Current values">
        <RatioCard title="CPU now" ratio={values.vital("cpu.busy")} state="busy">
          <p class="dim">
            of {u.optional(node.fact("cpu.threads"), (count) => u.count(count, "CPU"))}, load{" "}
            {u.optional(values.vital("load.1"), u.number)}
          </p>
        </RatioCard>
        <RatioCard
          title="Memory now"
          ratio={memoryUsed(values)}
          state="in use"
          thresholds={capacity}
        >
          <p class="dim">of {u.optional(node.fact("mem.total"), u.bytes)}</p>
        </RatioCard>
        <RatioCard
          title="Storage now"
          ratio={values.vital("fs.used.max")}
          state="full"
          thresholds={capacity}
        >
          <p class="dim">fullest file system</p>
        </RatioCard>
        <RatioCard title="Disk I/O now" ratio={values.vital("disk.busy")} state="busy">
          <p class="dim">busiest disk</p>
        </RatioCard>
        <Card title="Network now" value={u.optional(traffic(values), u.vitalRate)}>
          <p class="dim">
            ↓ {rate("net.rx.rate")} ↑ {rate("net.tx.rate")}
          </p>
        </Card>
        {temperature !== null && (
          <Card
            title="Temperature now"
            value={u.celsius(temperature)}
            trouble={troubleAt(temperature, THRESHOLDS.temperature)}
          >
            <p class="dim">hottest sensor</p>
          </Card>
        )}
      </div>
      {node.up && !!node.fact("gpu.count") && <Gpus name={node.view.name} />}
    </>
  );
}

function Gpus({ name }: { name: string }) {
  const { data, error } = useQuery("gpus", { nodes: name }, GPU_POLL_INTERVAL_MS);
  const problem = error ?? data?.unanswered[name];
  return (
    <section class="node-gpus" aria-label="GPUs">
      {problem ? (
        <p class="warn">Cannot read the GPUs: {problem}</p>
      ) : (
        <GpuCells gpus={data?.gpus ?? []} />
      )}
    </section>
  );
}
