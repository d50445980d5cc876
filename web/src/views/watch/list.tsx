// Named channels, and the subscriptions that this node receives and serves.

import { useQuery } from "../../api/endpoints";
import type { Get } from "../../api/types";
import { Status } from "../../components";
import { DataTable, numeric } from "../../components/data-table";
import * as u from "../../units";
import { toArguments, watchUrl } from "./definition";

type Channel = Get["channels"][number];

const SCOPES = {
  cluster: "cluster-wide channel",
  node: "channel on this node",
  client: "running watch",
  served: "sent to another node",
};
const POLL_INTERVAL_MS = 2_000;

export function ChannelList() {
  const { data, ...status } = useQuery("channels", {}, POLL_INTERVAL_MS);
  return (
    <section class="panel" aria-label="Channels">
      <h2>Channels and subscriptions</h2>
      <Status {...status} />
      <DataTable
        columns={[
          "Name",
          "Type",
          "Owner",
          "Definition",
          ...["Clients", "Sources", "Samples/s", "CPU cost", "Drops"].map(numeric),
        ]}
        rows={data?.map(cells)}
      />
      {data?.length === 0 && (
        <p class="dim">
          A channel is a named subscription that many clients share. Create one with{" "}
          <code>peermon watch channel add</code>.
        </p>
      )}
    </section>
  );
}

function cells({ name, scope, ...channel }: Channel) {
  const isNamed = scope === "cluster" || scope === "node";
  return [
    isNamed ? <a href={watchUrl({ channel: name })}>{name}</a> : name || u.DASH,
    <>
      {SCOPES[scope]} {channel.throttled && <span class="warn">throttled</span>}
    </>,
    channel.owner,
    <code>{toArguments({ ...channel.watch })}</code>,
    channel.subscribers,
    channel.sources,
    channel.rate.toFixed(1),
    `${(channel.cost * 100).toFixed(2)} %`,
    u.integer(channel.drops),
  ];
}
