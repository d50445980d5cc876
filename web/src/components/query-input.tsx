// A field for PromQL that completes names. It is a plain text area until the editor has loaded.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Editor } from "./query-editor";

export function QueryInput(props: {
  label: string;
  value: string;
  placeholder?: string;
  onInput: (text: string) => void;
  /** Makes Enter submit the query. Shift-Enter then starts a line. */
  onSubmit?: () => void;
}) {
  const host = useRef<HTMLDivElement>(null);
  const area = useRef<HTMLTextAreaElement>(null);
  const [editor, setEditor] = useState<Editor>();
  const latest = useRef(props);
  latest.current = props;
  // The texts that were typed, and may still come back as `value` after later keystrokes.
  const typed = useRef(new Set<string>());

  useEffect(() => {
    let created: Editor | undefined;
    import("./query-editor").then(
      ({ createEditor }) => {
        if (!host.current || !area.current) return;
        created = createEditor(host.current, {
          label: props.label,
          text: area.current.value,
          placeholder: props.placeholder ?? "",
          onInput: (text) => {
            typed.current.add(text);
            latest.current.onInput(text);
          },
          onSubmit: props.onSubmit && (() => latest.current.onSubmit?.()),
        });
        if (document.activeElement === area.current) created.focus();
        setEditor(created);
      },
      // The daemon is unreachable or was upgraded. The text area keeps working.
      () => {},
    );
    return () => created?.destroy();
  }, []);

  useLayoutEffect(() => {
    if (!editor) return;
    if (editor.text() !== props.value && !typed.current.has(props.value))
      editor.setText(props.value);
    if (editor.text() === props.value) typed.current.clear();
  }, [props.value]);

  const submitOnEnter = (event: KeyboardEvent) => {
    if (!props.onSubmit || event.key !== "Enter" || event.shiftKey) return;
    event.preventDefault();
    props.onSubmit();
  };
  return (
    <div class="query-input">
      {!editor && (
        <textarea
          ref={area}
          class="code"
          rows={1}
          aria-label={props.label}
          placeholder={props.placeholder}
          spellcheck={false}
          value={props.value}
          onInput={(event) => props.onInput(event.currentTarget.value)}
          onKeyDown={submitOnEnter}
        />
      )}
      <div ref={host} class="query-editor" />
    </div>
  );
}
