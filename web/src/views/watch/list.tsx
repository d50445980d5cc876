// Named channels, and the subscriptions that this node receives and serves.

import { useQuery } from "../../api/endpoints";
import * as u from "../../units";
import { toArguments, watchUrl } from "./definition";
import type { Get } from "../../api/types";

type Channel = Get["channels"][number];

const SCOPES = {
  cluster: "cluster-wide channel",
  node: "channel on this node",
  client: "running watch",
  served: "sent to another node",
};
const POLL_INTERVAL_MS = 2_000;

export function ChannelList() {
  const { data, error } = useQuery("channels", {}, POLL_INTERVAL_MS);
  return (
    <section class="panel" aria-label="Channels">
      <h2>Channels and subscriptions</h2>
      {error && <p class="field-error">{error}</p>}
      {data?.length ? (
        <div class="scroll" tabIndex={0}>
          <table class="plain">
            <thead>
              <tr>
                {["name", "type", "owner", "definition"].map((title) => (
                  <th key={title} scope="col">
                    {title}
                  </th>
                ))}
                {["clients", "sources", "samples/s", "CPU cost", "drops"].map((title) => (
                  <th key={title} scope="col" class="number">
                    {title}
                  </th>
                ))}
              </tr>
            </thead>
            <tbody>
              {data.map((channel, index) => (
                <ChannelRow key={index} {...channel} />
              ))}
            </tbody>
          </table>
        </div>
      ) : (
        <p class="dim">
          A channel is a named subscription that many clients share. Create one with{" "}
          <code>peermon channel create</code>.
        </p>
      )}
    </section>
  );
}

function ChannelRow({ name, scope, ...channel }: Channel) {
  const isNamed = scope === "cluster" || scope === "node";
  return (
    <tr>
      <th scope="row">
        {isNamed ? <a href={watchUrl({ channel: name })}>{name}</a> : name || u.DASH}
      </th>
      <td>
        {SCOPES[scope]} {channel.throttled && <span class="warn">throttled</span>}
      </td>
      <td>{channel.owner}</td>
      <td>
        <code>{toArguments({ ...channel.watch })}</code>
      </td>
      <td class="number">{channel.subscribers}</td>
      <td class="number">{channel.sources}</td>
      <td class="number">{channel.rate.toFixed(1)}</td>
      <td class="number">{(channel.cost * 100).toFixed(2)} %</td>
      <td class="number">{u.integer(channel.drops)}</td>
    </tr>
  );
}
