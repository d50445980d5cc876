// The Watch view: a live subscription, whose definition is in the URL, and the list of channels.

import { useQuery } from "../../api/endpoints";
import { Command, Empty } from "../../components";
import { navigate, route } from "../../dom";
import { selectorsOf } from "../../series";
import { type Definition, toArguments, toSeconds, watchUrl } from "./definition";
import { ChannelList } from "./list";
import { Samples } from "./samples";
import "./style.css";

const EXAMPLES: Record<string, Definition> = {
  "CPU, five times a second": { selector: "cpu.busy", interval: 0.2 },
  "Traffic of each interface": { selector: "rate(node_network_receive_bytes_total[10s])" },
  "Available memory of the cluster": { selector: "sum(mem.available)" },
};

export function Watch() {
  const { query } = route.value;
  const definition = Object.fromEntries(
    [...query.keys()].map((name) => [name, query.getAll(name)]),
  );
  return (
    <div class="watch" key={String(query)}>
      <section class="panel" aria-label="Subscription">
        <h1>Watch any metric, live</h1>
        <Form query={query} />
        {query.size > 0 ? (
          <>
            <Samples definition={definition} />
            <Command
              text={`peermon watch ${toArguments(definition)}`}
              description="for this subscription"
            />
          </>
        ) : (
          <Empty title="Enter a metric or a PromQL query, or start with an example">
            {Object.entries(EXAMPLES).map(([title, example]) => (
              <p key={title}>
                <a href={watchUrl(example)}>{title}</a>
              </p>
            ))}
          </Empty>
        )}
      </section>
      <ChannelList />
    </div>
  );
}

function Form({ query }: { query: URLSearchParams }) {
  const { data } = useQuery("metrics");
  const field = (name: string, label: string, placeholder: string, choices: string[] = []) => (
    <div class={`field watch-${name}`}>
      <label for={`watch-${name}`}>{label}</label>
      <input
        id={`watch-${name}`}
        name={name}
        defaultValue={query.get(name) ?? ""}
        placeholder={placeholder}
        required={name === "selector"}
        list={`watch-${name}-choices`}
        autocomplete="off"
        spellcheck={false}
      />
      <datalist id={`watch-${name}-choices`}>
        {[...new Set(choices)].map((choice) => (
          <option key={choice} value={choice} />
        ))}
      </datalist>
    </div>
  );

  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        const form = Object.fromEntries(new FormData(event.currentTarget)) as Definition;
        navigate(watchUrl({ ...form, interval: toSeconds(String(form.interval)) }));
      }}
    >
      {field(
        "selector",
        "Metric or query",
        "e.g. node_load1 > 2",
        selectorsOf(data?.series.map(({ metric }) => metric) ?? []),
      )}
      {field("nodes", "Nodes", "all")}
      {field("interval", "Interval in seconds", "every sample", ["0.1", "1", "10"])}
      {field("deadband", "Smallest change", "any", ["0", "5%"])}
      <button type="submit">Watch</button>
      {query.size > 0 && (
        <button type="button" onClick={() => navigate("#/watch")}>
          Stop
        </button>
      )}
    </form>
  );
}
