// The content of a text panel.

import { useEffect, useRef } from "preact/hooks";

export function Text({ markdown }: { markdown: string }) {
  const element = useRef<HTMLDivElement>(null);
  useEffect(() => {
    import("./markdown").then(
      ({ render }) => element.current?.replaceChildren(render(markdown)),
      () => element.current?.replaceChildren(markdown),
    );
  }, [markdown]);
  return <div ref={element} class="chart-text" tabIndex={0} />;
}
