// The panel that explains why a node is slow or has stopped, like `peermon why`.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { Prose } from "../../components";
import type { Range } from "../../components/history/api";
import * as u from "../../units";
import { compareUrl } from "../compare";
import { CulpritLinks } from "./culprit";
import type { Diagnosis, Explanation } from "./diagnosis";
import { Evidence, TimedList } from "./evidence";
import { chooseMoment, contains, momentUrl, tabUrl } from "./moment";

/** The sticky header covers the top of the window, and a heading alone is no answer. */
const READABLE_AREA = "-160px 0px -160px 0px";

export function Why({ diagnosis, range }: { diagnosis: Diagnosis; range: Range }) {
  const { data, loading, at, time, request } = diagnosis;
  const panel = useRef<HTMLElement>(null);

  // The panel keeps its height while it loads, so that the charts stay under the pointer.
  const height = useRef(0);
  useLayoutEffect(() => {
    if (!loading) height.current = panel.current!.offsetHeight;
  });

  const [isInView, setInView] = useState(true);
  useEffect(() => {
    const observer = new IntersectionObserver((all) => setInView(all.at(-1)!.isIntersecting), {
      rootMargin: READABLE_AREA,
    });
    observer.observe(panel.current!);
    return () => observer.disconnect();
  }, []);

  return (
    <>
      <section
        ref={panel}
        class="panel why"
        aria-label="Diagnosis"
        style={{ minHeight: loading ? `${height.current}px` : undefined }}
      >
        <div class="panel-head">
          <h2>{titleOf(diagnosis)}</h2>
          {at ? (
            <button type="button" onClick={() => chooseMoment(null)}>
              Find the worst moment
            </button>
          ) : (
            <span class="dim">
              {time && contains(range, time) && "The charts mark the worst moment in view. "}
              Click a chart to examine another time.
            </span>
          )}
          {request && (
            <button type="button" onClick={request}>
              Examine this node
            </button>
          )}
        </div>
        <Answer diagnosis={diagnosis} />
        {data?.gap && (
          <p class="warn">
            The history is whole only since {u.localTime(data.gap.until)}, so this may be
            incomplete.
          </p>
        )}
        {data && <Links explanation={data} diagnosis={diagnosis} range={range} />}
        {data && <KernelWarnings explanation={data} />}
        {data && data.resources.length > 0 && <Evidence explanation={data} />}
      </section>
      {at && !isInView && (
        <WhyBar
          diagnosis={diagnosis}
          onDetails={() => panel.current!.scrollIntoView({ block: "center" })}
        />
      )}
    </>
  );
}

/** The start of the diagnosis at the bottom of the window, for when its panel cannot be seen. */
export function WhyBar({ diagnosis, onDetails }: { diagnosis: Diagnosis; onDetails: () => void }) {
  return (
    <aside class="panel why-bar" aria-label="Examined moment">
      <div class="panel-head">
        <h2>{titleOf(diagnosis)}</h2>
        <button type="button" class="link" onClick={onDetails}>
          Details
        </button>
      </div>
      <div class="why-start" aria-live="polite">
        <Answer diagnosis={diagnosis} />
      </div>
    </aside>
  );
}

function titleOf({ asked, isFound }: Diagnosis): string {
  if (asked) return `Diagnosis for ${u.localTime(asked)}`;
  return isFound ? "Diagnosis for now" : "Diagnosis";
}

function Answer({ diagnosis: { data, error, loading, isFound } }: { diagnosis: Diagnosis }) {
  return (
    <>
      {loading && <p class="dim">Examining this node…</p>}
      {error && (
        <p class="warn">
          Cannot examine this node: <Prose text={error} />
        </p>
      )}
      {data?.summary.map((line, index) => (
        <p key={index} class={isFound && index === 0 ? "warn" : ""}>
          <Prose text={line} />{" "}
        </p>
      ))}
    </>
  );
}

/** Links to other pages, each at the examined time. */
function Links(props: { explanation: Explanation; diagnosis: Diagnosis; range: Range }) {
  const { node, resources, differences, time: examined } = props.explanation;
  const { time, moment } = props.diagnosis;
  const culprits = new Map(resources.map(({ culprit }) => [JSON.stringify(culprit), culprit]));
  return (
    <p class="why-links">
      {time && !contains(props.range, time) && (
        <a href={momentUrl(node, moment!)}>Charts around {u.localTime(time)}</a>
      )}
      {time && <a href={tabUrl("processes")}>Processes at that time</a>}
      {[...culprits].map(([key, culprit]) => (
        <CulpritLinks
          key={key}
          culprit={culprit}
          here={node}
          urlOf={(other) => momentUrl(other, examined)}
        />
      ))}
      {!!differences?.length && (
        <a href={compareUrl(compared(props.explanation))}>Compare with similar nodes</a>
      )}
    </p>
  );
}

/** Returns the parameters of the comparison that the diagnosis has made. */
const compared = ({ node, time, is_now, outage }: Explanation): Record<string, string> =>
  is_now && !outage ? { node } : { node, to: String(time) };

function KernelWarnings({ explanation }: { explanation: Explanation }) {
  const { kernel_warnings: warnings, outage } = explanation;
  if (!warnings?.length) return null;
  return (
    <details open={!!outage}>
      <summary>Kernel warnings</summary>
      <TimedList entries={warnings} />
    </details>
  );
}
