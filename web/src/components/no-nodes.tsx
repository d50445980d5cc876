import { connection } from "../cluster/live";
import { Empty } from ".";

/** The placeholder shown while loading and for an empty cluster. */
export function NoNodes() {
  const c = connection.value;
  if (c.state === "loading")
    return (
      <div class="loading" role="status">
        <div class="loading-bars" aria-hidden="true">
          <i />
          <i />
          <i />
          <i />
          <i />
        </div>
        <p>Loading nodes…</p>
      </div>
    );
  if (c.state !== "live")
    return <Empty title="No data">Waiting for a connection to the daemon.</Empty>;
  return (
    <Empty title="No nodes yet">
      <p>To add a machine, run</p>
      <p>
        <code>peermon invite</code> here, then <code>peermon join TOKEN</code> on the new machine.
      </p>
    </Empty>
  );
}
