// Renders the text of a dashboard. It is loaded when a page first shows a text panel.

import DOMPurify from "dompurify";
import { marked } from "marked";

/** Nothing here runs a script, loads a file, or changes the rest of the page. */
const TAGS =
  "a b blockquote br code dd del div dl dt em h1 h2 h3 h4 h5 h6 hr i li ol p pre s small span strong sub sup table tbody td th thead tr u ul";

export function render(markdown: string): DocumentFragment {
  // The browser reports styles and event handlers as violations of the content security policy while
  // it parses the text, so they get other names first. The sanitiser removes them under any name.
  const html = marked
    .parse(markdown, { async: false })
    .replace(/<(\/?)style\b/gi, "<$1template")
    .replace(/<[a-z][^>]*>/gi, (tag) => tag.replace(/\s(style|on\w+)(?=\s*=)/gi, " data-$1"));
  const fragment = DOMPurify.sanitize(html, {
    ALLOWED_TAGS: TAGS.split(" "),
    ALLOWED_ATTR: ["href", "colspan", "rowspan"],
    ADD_URI_SAFE_ATTR: ["colspan", "rowspan"],
    ALLOWED_URI_REGEXP: /^(https?:\/\/|mailto:)/i,
    ALLOW_DATA_ATTR: false,
    ALLOW_ARIA_ATTR: false,
    RETURN_DOM_FRAGMENT: true,
  })!;
  for (const link of fragment.querySelectorAll("a")) {
    if (link.href && link.textContent?.trim())
      Object.assign(link, { target: "_blank", rel: "noopener noreferrer" });
    else link.replaceWith(...link.childNodes);
  }
  return fragment;
}
