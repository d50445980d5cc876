// The button with which a job's owner or an admin cancels it.

import { useState } from "preact/hooks";
import { control, useAction } from "../../api/endpoints";
import { caller, mayAct, mayAdminister, requestSignIn } from "../../api/session";
import { table, tick } from "../../cluster/store";
import { Command, Prose, Status } from "../../components";
import { cancelJob, type Result } from "./cancellation";
import { isActive, type Job } from "./parts";

const PAUSE_MS = 1000;

export function Cancel(props: { job: Job; read: () => Promise<Job>; onDone: () => void }) {
  const { job, read, onDone } = props;
  const { busy, error, run } = useAction();
  const [result, setResult] = useState<Result>();
  const owner = job.launch?.user ?? job.user;
  // The daemon decides. This only hides a button that would do nothing.
  const mayCancel = mayAdminister.value || (mayAct.value && caller.value?.job_owner === owner);
  const isOpen = isActive(job.state) && result?.isDoubtful !== false;

  const cancel = async () => {
    if (!confirm(`Cancel job ${job.id} of ${owner}? If it runs, its processes are ended.`)) return;
    setResult(undefined);
    const steps = {
      cancel: () => control("jobs/cancel", { ids: [job.id], running: true }),
      read,
      pause: () => new Promise<void>((resolve) => setTimeout(resolve, PAUSE_MS)),
    };
    await run(async () => setResult(await cancelJob(job, steps)));
    onDone();
  };

  // A later state of the job settles the doubt.
  const shown = result?.isDoubtful && !isActive(job.state) && job.launch?.nodes ? null : result;
  return (
    <div class="job-part">
      {isOpen && mayCancel && (
        <p>
          <button type="button" disabled={busy} onClick={cancel}>
            Cancel job
          </button>
        </p>
      )}
      {isOpen && !mayCancel && caller.value && <SignInAsOwner owner={owner} />}
      <p role="status" class={shown?.isDoubtful ? "warn" : ""}>
        {busy && "Cancelling. A running job has 10 s to end before it is killed…"}
        {shown && <Prose text={shown.text} />}
        {shown?.isDoubtful &&
          " Try again, or have its owner run this command, which can also use ssh:"}
      </p>
      <Status loading={false} error={error} />
      {(isOpen || shown?.isDoubtful) && (
        <Command text={`peermon job cancel ${job.id}`} description="that cancels this job" />
      )}
    </div>
  );
}

function SignInAsOwner({ owner }: { owner: string }) {
  void tick.value;
  const node = table.list().find(({ view }) => view.this)?.view.name ?? "this node";
  return (
    <p class="dim">
      To cancel this job here,{" "}
      <button type="button" class="link" onClick={() => requestSignIn()}>
        sign in as its owner or an admin
      </button>
      . The user {owner} gets a token by running <code>peermon access login</code> on {node}.
    </p>
  );
}
