// The PromQL editor. It is large, so it is loaded when a page first shows it.

import {
  acceptCompletion,
  autocompletion,
  CompletionContext,
  closeBrackets,
  closeCompletion,
  completionKeymap,
  moveCompletionSelection,
  selectedCompletionIndex,
} from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap, insertNewline } from "@codemirror/commands";
import { bracketMatching, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { EditorState } from "@codemirror/state";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import {
  type CompleteStrategy,
  LanguageType,
  newCompleteStrategy,
  type PrometheusClient,
  PromQLExtension,
  promQLLanguage,
} from "@prometheus-io/codemirror-promql";
import { daemonTime } from "../api/client";
import { query } from "../api/endpoints";
import { selectorOf, shortName } from "../series";

/** Completion offers what had samples this recently. */
const RECENT_SECONDS = 86_400;
const VALUES_MAX = 20_000;

export interface Editor {
  text(): string;
  setText(text: string): void;
  focus(): void;
  destroy(): void;
}

export interface EditorOptions {
  label: string;
  text: string;
  placeholder: string;
  onInput: (text: string) => void;
  /** Makes Enter submit the query. Shift-Enter then starts a line. */
  onSubmit: (() => void) | undefined;
}

/** Creates an editor in `host`. */
export function createEditor(host: HTMLElement, options: EditorOptions): Editor {
  const { label, text, onInput, onSubmit } = options;
  // The daemon reports errors, because the library does not know peermon's dots and units.
  const promql = new PromQLExtension()
    .activateLinter(false)
    .setComplete({ completeStrategy: completion(completionSource()) });
  const run = (view: EditorView) => {
    closeCompletion(view);
    onSubmit?.();
    return onSubmit !== undefined;
  };
  // The content security policy forbids the style element that CodeMirror adds to a document. In a
  // shadow root, it uses a constructed style sheet instead.
  const root = host.attachShadow({ mode: "open" });
  const view = new EditorView({
    root,
    parent: root,
    doc: text,
    extensions: [
      history(),
      bracketMatching(),
      closeBrackets(),
      // Without a preselected completion, Enter submits what was typed.
      autocompletion({ selectOnOpen: false, interactionDelay: 0 }),
      keymap.of([
        ...completionKeymap,
        { key: "Tab", run: complete },
        { key: "Enter", run, shift: insertNewline },
        ...defaultKeymap,
        ...historyKeymap,
      ]),
      promql.asExtension(),
      syntaxHighlighting(HIGHLIGHTING),
      // Suggestions that are still being fetched would open after the user has left.
      EditorView.domEventHandlers({
        beforeinput: typeOverSelection,
        blur: (_, view) => void closeCompletion(view),
      }),
      EditorView.lineWrapping,
      EditorView.updateListener.of(({ docChanged, state }) => {
        if (docChanged) onInput(state.doc.toString());
      }),
      options.placeholder ? placeholder(options.placeholder) : [],
      EditorView.contentAttributes.of({ "aria-label": label }),
      THEME,
    ],
  });
  return {
    text: () => view.state.doc.toString(),
    setText: (insert) => view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert } }),
    focus: () => view.focus(),
    destroy: () => view.destroy(),
  };
}

/** Accepts the selected suggestion, or else the first. Without any, Tab leaves the editor. */
function complete(view: EditorView): boolean {
  if (selectedCompletionIndex(view.state) === null) moveCompletionSelection(true)(view);
  return acceptCompletion(view);
}

/** Chromium would give the new text the old colour as an inline style, which the policy forbids. */
function typeOverSelection(event: InputEvent, view: EditorView): boolean {
  // The editor's own selection can lag behind the browser's. Only Chromium has this method.
  const selection = (view.root as Partial<Document>).getSelection?.();
  const range = selection?.rangeCount ? selection.getRangeAt(0) : undefined;
  if (event.inputType !== "insertText" || !event.data || !range || range.collapsed) return false;
  const from = view.posAtDOM(range.startContainer, range.startOffset);
  const to = view.posAtDOM(range.endContainer, range.endOffset);
  view.dispatch({
    changes: { from, to, insert: event.data },
    selection: { anchor: from + event.data.length },
    userEvent: "input.type",
  });
  return true;
}

/** Extends the library's completion to names with dots, which its grammar splits. */
function completion(remote: PrometheusClient): CompleteStrategy {
  const strategy = (remote: PrometheusClient) =>
    newCompleteStrategy({ remote, maxMetricsMetadata: VALUES_MAX });
  const library = strategy(remote);
  return {
    async promQL(context) {
      // The library finds the labels of a name that has underscores in place of the dots.
      const selector = context.matchBefore(/\b[a-z_]\w*(\.\w+)+\s*\{[^}]*/i);
      if (selector) {
        const metric = /^[\w.]+/.exec(selector.text)![0];
        const { from } = selector;
        const changes = { from, to: from + metric.length, insert: metric.replaceAll(".", "_") };
        const state = EditorState.create({
          doc: context.state.update({ changes }).newDoc,
          extensions: promQLLanguage(LanguageType.PromQL),
        });
        return strategy({
          ...remote,
          labelNames: () => remote.labelNames(metric),
          labelValues: (label) => remote.labelValues(label, metric),
        }).promQL(new CompletionContext(state, context.pos, context.explicit));
      }

      const name = context.matchBefore(/\b[a-z_]\w*\.[\w.]*/i);
      if (!name || context.matchBefore(/\{[^}]*/)) return library.promQL(context);
      const options = Object.entries(await remote.metricMetadata()).map(([label, [about]]) => ({
        label,
        detail: about?.type,
        info: about?.help,
      }));
      return { from: name.from, options, validFor: /^[\w.]*$/ };
    },
  };
}

/** Answers the library's questions from the cluster's series, each once. */
function completionSource(): PrometheusClient {
  const cache = new Map<string, ReturnType<typeof request>>();
  const request = (params: object) =>
    query("query/labels", { ...params, from: daemonTime() - RECENT_SECONDS, limit: VALUES_MAX });
  async function list(kind: string, label?: string, metric?: string) {
    const params = { list: kind, label, selector: metric ? selectorOf(metric) : null };
    const key = JSON.stringify(params);
    if (!cache.has(key)) cache.set(key, request(params));
    return cache.get(key)!.catch(() => {
      cache.delete(key);
      return { values: [], metadata: [] };
    });
  }
  const namesOf = (metric: string) => [...new Set([metric, shortName(metric)])];

  return {
    labelNames: async (metric) => (await list("names", undefined, metric)).values,
    labelValues: async (label, metric) => (await list("values", label, metric)).values,
    metricNames: async () => (await list("values", "__name__")).values.flatMap(namesOf),
    async metricMetadata() {
      const entries = (await list("metadata")).metadata.flatMap(({ metric, kind, help }) =>
        namesOf(metric).map((name) => [name, [{ type: kind, help }]]),
      );
      return Object.fromEntries(entries);
    },
    series: async () => [],
    flags: async () => ({}),
  };
}

const HIGHLIGHTING = HighlightStyle.define([
  { tag: tags.string, color: "var(--good)" },
  { tag: tags.number, color: "var(--warm)" },
  { tag: tags.labelName, color: "var(--c3)" },
  {
    tag: [tags.function(tags.variableName), tags.operatorKeyword, tags.modifier],
    color: "var(--c6)",
  },
  { tag: tags.comment, color: "var(--muted)" },
]);

const THEME = EditorView.theme({
  "&": {
    background: "var(--panel)",
    border: "1px solid var(--line)",
    borderRadius: "7px",
    color: "var(--text)",
    fontSize: "12.5px",
  },
  ".cm-placeholder": { color: "var(--muted)" },
  "&.cm-focused": { outline: "2px solid var(--accent)", outlineOffset: "2px" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "22px" },
  ".cm-content": { caretColor: "var(--text)" },
  ".cm-tooltip": {
    background: "var(--panel)",
    border: "1px solid var(--line)",
    borderRadius: "7px",
    boxShadow: "var(--shadow)",
  },
  ".cm-tooltip.cm-tooltip-autocomplete > ul": { fontFamily: "var(--mono)", maxHeight: "20em" },
  ".cm-tooltip-autocomplete ul li[aria-selected]": {
    background: "var(--accent-soft)",
    color: "var(--text)",
  },
  ".cm-completionDetail": { color: "var(--muted)" },
  ".cm-completionIcon": { display: "none" },
});
