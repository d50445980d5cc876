// What the daemon found questionable in a rule or receiver that it has saved.

import { useEffect, useRef } from "preact/hooks";
import { Prose } from "../../components";

export function Warnings({ warnings }: { warnings: string[] }) {
  const element = useRef<HTMLDivElement>(null);
  // The form that was saved can be far down a long list.
  useEffect(() => element.current?.scrollIntoView({ block: "nearest" }), [warnings]);
  if (warnings.length === 0) return null;
  return (
    <div ref={element} class="warn" role="status">
      {warnings.map((warning) => (
        <p key={warning}>
          Saved, but <Prose text={warning} />
        </p>
      ))}
    </div>
  );
}
