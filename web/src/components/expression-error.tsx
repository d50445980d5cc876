// The error below a field that takes an expression.

import { Prose } from ".";

/** Longest expression assumed to fit in its input field without scrolling. */
const INLINE_MARKER_MAX = 60;

/** Shows an expression error, with carets under the offending text in the field above. */
export function ExpressionError({
  error,
  text,
  fieldId,
}: {
  error: string;
  text: string;
  fieldId: string;
}) {
  const [message, expression, marks, ...hints] = error.replace(/^\w+: /, "").split("\n");
  // If the field may have scrolled, repeat the expression so that the carets line up.
  const inField = expression?.slice(2) === text && text.length < INLINE_MARKER_MAX;
  return (
    <div class="expression-error" id={`${fieldId}-error`} role="alert">
      {marks && (
        <pre aria-hidden="true">
          {inField ? "" : `${expression?.slice(2)}\n`}
          {marks.slice(2)}
        </pre>
      )}
      <p>
        <Prose text={message + (hints.length ? `: ${hints.map((h) => h.trim()).join(" ")}` : "")} />
      </p>
    </div>
  );
}
