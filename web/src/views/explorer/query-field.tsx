// The field for the Explorer's query, which runs when it is submitted.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { QueryInput } from "../../components/query-input";

export function QueryField(props: { value: string; onSubmit: (text: string) => void }) {
  const [text, setText] = useState(props.value);
  // Enter can follow a keystroke before the next render.
  const typed = useRef(text);
  const edit = (edited: string) => {
    typed.current = edited;
    setText(edited);
  };
  const submit = () => props.onSubmit(typed.current.trim());
  useLayoutEffect(() => {
    if (typed.current.trim() !== props.value) edit(props.value);
  }, [props.value]);

  return (
    <form
      class="query-field"
      onSubmit={(event) => {
        event.preventDefault();
        submit();
      }}
    >
      <QueryInput label="Metric or PromQL" value={text} onInput={edit} onSubmit={submit} />
      <button type="submit">Run</button>
    </form>
  );
}
