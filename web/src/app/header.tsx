// The header: navigation, node search, connection status and cluster totals.

import { useEffect, useRef, useState } from "preact/hooks";
import { useAlertPolling } from "../cluster/alerts";
import { connection } from "../cluster/live";
import { byName, type Node, table, tick, zones } from "../cluster/store";
import { totalsOf } from "../cluster/totals";
import { Prose, StateMark } from "../components";
import { dark, navigate, nodeUrl, route, type Theme, theme } from "../dom";
import * as u from "../units";
import { Account } from "./sign-in";
import { SECTIONS, sectionOf, viewOf } from "./views";

export function Header({ onHelp }: { onHelp: () => void }) {
  void tick.value;
  useAlertPolling();
  const localNode = table.list().find((n) => n.view.this);
  const current = sectionOf(route.value.view)?.title;
  const links = useRef<HTMLElement>(null);
  useEffect(() => {
    // On a phone, the links scroll sideways.
    const nav = links.current!;
    const link = nav.querySelector<HTMLElement>("[aria-current]");
    if (link) nav.scrollLeft = link.offsetLeft - (nav.clientWidth - link.clientWidth) / 2;
  }, [current]);
  return (
    <header>
      <div class="brand">
        <a href="#/" aria-label="peermon, overview">
          <svg viewBox="0 0 32 32" aria-hidden="true">
            <path
              d="M16 6 6.5 12.5v8L16 27l9.5-6.5v-8z"
              fill="none"
              stroke="currentColor"
              stroke-width="1.8"
            />
            <g fill="currentColor">
              <circle cx="16" cy="6" r="3.2" />
              <circle cx="6.5" cy="12.5" r="2.8" />
              <circle cx="25.5" cy="12.5" r="2.8" />
              <circle cx="6.5" cy="20.5" r="2.8" />
              <circle cx="25.5" cy="20.5" r="2.8" />
            </g>
            <circle class="brand-best" cx="16" cy="27" r="3.4" />
          </svg>
          <span>peermon</span>
        </a>
        {localNode && (
          <a
            class="local-node"
            href={nodeUrl(localNode.view.id)}
            title="The node that serves this UI"
          >
            on {localNode.view.name}
          </a>
        )}
      </div>
      <nav ref={links} aria-label="Sections">
        {SECTIONS.map(({ title, views, badge: Badge }) => (
          <a
            key={title}
            href={`#/${views[0]!.path}`}
            aria-current={title === current ? "true" : undefined}
          >
            {title}
            {Badge && <Badge />}
          </a>
        ))}
      </nav>
      <Search />
      <div class="tools">
        <ConnectionStatus />
        <Account />
        <ThemeSwitch />
        <button type="button" class="icon" onClick={onHelp} aria-label="Help" title="Help (?)">
          ?
        </button>
      </div>
    </header>
  );
}

/** Shows the views of the current section, if it has several, and the cluster totals. */
export function SectionBar() {
  void tick.value;
  const section = sectionOf(route.value.view);
  const view = viewOf(route.value)?.path;
  return (
    <div class="section-bar">
      {section && section.views.length > 1 && (
        <nav aria-label={`${section.title} views`}>
          {section.views.map(({ path, title }) => (
            <a key={path} href={`#/${path}`} aria-current={path === view ? "page" : undefined}>
              {title}
            </a>
          ))}
        </nav>
      )}
      {table.nodes.size > 0 && <Totals />}
    </div>
  );
}

const THEMES: [Theme, string, string][] = [
  ["auto", "◐", "system"],
  ["light", "☀", "light"],
  ["dark", "☾", "dark"],
];

function ThemeSwitch() {
  void dark.value;
  const i = THEMES.findIndex(([t]) => t === theme.value);
  const [, symbol, name] = THEMES[Math.max(i, 0)]!;
  return (
    <button
      type="button"
      class="icon"
      data-theme-switch
      aria-label={`Change theme (current: ${name})`}
      title={`Theme: ${name}`}
      onClick={() => {
        theme.value = THEMES[(i + 1) % THEMES.length]![0];
      }}
    >
      {symbol}
    </button>
  );
}

/** Shows the connection state and the mean age of the data. */
function ConnectionStatus() {
  void tick.value;
  const c = connection.value;
  const upNodes = table.list().filter((n) => n.up);
  const ages = upNodes.map((n) => n.age()).filter((a): a is number => a !== null);
  const mean = ages.length ? ages.reduce((a, b) => a + b, 0) / ages.length : null;
  const text = {
    loading: "connecting…",
    live: mean === null ? "live" : `live, ${u.age(mean)} old`,
    stalled: "stalled",
    lost: "disconnected",
  }[c.state];
  return (
    <span class={`pill pill-${c.state}`} title="Mean age of the data">
      <span aria-hidden="true">●</span> {text}
    </span>
  );
}

/** Shows a warning while the daemon is unavailable. */
export function Banner() {
  void tick.value;
  const c = connection.value;
  if (c.state === "loading" || c.state === "live") return <div role="alert" />;
  const since = u.seconds((performance.now() - c.since) / 1000);
  const retryIn = c.state === "lost" ? Math.max(0, (c.retryAt - performance.now()) / 1000) : 0;
  return (
    <div role="alert" class="banner" data-state={c.state}>
      {table.nodes.size === 0 ? (
        <p>
          <strong>Cannot reach the daemon.</strong>{" "}
          {c.state === "lost" && c.reason && <Prose text={`Error: ${c.reason}. `} />}
          <span aria-live="off">Retrying {retryIn < 1 ? "now" : `in ${u.seconds(retryIn)}`}.</span>{" "}
          Check that <code>peermon daemon</code> is running.
        </p>
      ) : (
        <p>
          <strong>
            {c.state === "stalled" ? "No updates from the daemon" : "Disconnected from the daemon"}
          </strong>{" "}
          <span aria-live="off">for {since}</span>. Showing the last known values.{" "}
          {c.state === "lost" && c.reason && <Prose text={`Error: ${c.reason}. `} />}
          <span aria-live="off">
            {c.state === "lost" &&
              (retryIn < 1 ? "Reconnecting…" : `Retrying in ${u.seconds(retryIn)}.`)}
          </span>
        </p>
      )}
    </div>
  );
}

/** Shows cluster-wide totals. */
function Totals() {
  void tick.value;
  const t = totalsOf(table.list(), zones.value);
  const s = t.states;
  const { bound, listedBound, upBound } = t;
  const others = (["suspect", "stale", "down", "stopped", "off"] as const).filter((k) => s[k] > 0);
  const isCurrent = !["stalled", "lost"].includes(connection.value.state);
  return (
    <div class="totals" role="group" aria-label="Cluster totals" title={t.gaps.join(" ")}>
      {!isCurrent && <span class="outdated warn">Last known:</span>}
      <span>
        <span class="state-alive" aria-hidden="true">
          ●
        </span>{" "}
        <b>
          {upBound}
          {u.integer(s.alive + s.suspect)}
        </b>{" "}
        up
      </span>
      {others.map((k) => (
        <span key={k}>
          <StateMark state={k} showLabel={false} /> <b>{u.integer(s[k])}</b> {k}
        </span>
      ))}
      {t.unlistedDown > 0 && (
        <span>
          <b>{u.integer(t.unlistedDown)}</b> more not up
        </span>
      )}
      <span>
        CPU <b>{t.measuredThreads > 0 ? u.percent(t.busy / t.measuredThreads) : u.DASH}</b> of{" "}
        {bound}
        {u.integer(t.threads)} CPUs
      </span>
      <span>
        memory <b>{t.memTotal > 0 ? u.percent(t.memUsed / t.memTotal) : u.DASH}</b> of {bound}
        {u.bytes(t.memTotal)}
      </span>
      <span>
        load <b>{u.optional(t.load, (value) => listedBound + u.number(value))}</b>
      </span>
      <span>
        network ↓ <b>{u.optional(t.rx, (value) => listedBound + u.vitalRate(value))}</b> ↑{" "}
        <b>{u.optional(t.tx, (value) => listedBound + u.vitalRate(value))}</b>
      </span>
      {t.gpus > 0 && (
        <span>
          GPUs{" "}
          <b>
            {bound}
            {u.integer(t.gpus)}
          </b>
        </span>
      )}
    </div>
  );
}

/** Maximum number of search suggestions. */
const SUGGESTIONS_MAX = 8;

function Search() {
  const [text, setText] = useState("");
  const [open, setOpen] = useState(false);
  const [cursor, setCursor] = useState(0);
  const input = useRef<HTMLInputElement>(null);
  const found = open && text.trim() ? matching(text.trim()) : [];
  const selected = Math.min(cursor, found.length - 1);

  const submit = (node: Node | undefined) => {
    setOpen(false);
    input.current?.blur();
    if (node) {
      setText("");
      navigate(nodeUrl(node.view.id));
    } else if (text.trim()) {
      navigate(`#/nodes?where=${encodeURIComponent(text.trim())}`);
    }
  };

  return (
    <div class="search" role="search">
      <input
        ref={input}
        id="search"
        type="search"
        list={undefined}
        role="combobox"
        autocomplete="off"
        spellcheck={false}
        placeholder="Find node"
        aria-label="Find a node"
        aria-expanded={found.length > 0}
        aria-controls="found"
        aria-autocomplete="list"
        aria-activedescendant={found.length > 0 ? `found-${selected}` : undefined}
        value={text}
        onInput={(e) => {
          setText(e.currentTarget.value);
          setCursor(0);
          setOpen(true);
        }}
        onBlur={() => setOpen(false)}
        onKeyDown={(e) => {
          if (e.key === "ArrowDown") setCursor(Math.min(selected + 1, found.length - 1));
          else if (e.key === "ArrowUp") setCursor(Math.max(selected - 1, 0));
          else if (e.key === "Enter") submit(found[selected]);
          else if (e.key === "Escape") {
            setText("");
            input.current?.blur();
          } else return;
          e.preventDefault();
        }}
      />
      <ul
        id="found"
        role="listbox"
        aria-label="Matching nodes"
        class={found.length ? "found" : "hidden"}
      >
        {found.map((n, i) => (
          <li
            key={n.view.id}
            id={`found-${i}`}
            role="option"
            aria-selected={i === selected}
            // A click event would arrive after the input's blur has closed the list.
            onPointerDown={(e) => {
              e.preventDefault();
              submit(n);
            }}
          >
            <StateMark state={n.view.state} showLabel={false} /> {n.view.name}{" "}
            <small>{n.view.zone}</small>
          </li>
        ))}
      </ul>
    </div>
  );
}

/**
 * Returns the nodes whose name contains `text` or whose ID starts with it. Name prefixes rank
 * first.
 */
function matching(text: string): Node[] {
  const t = text.toLowerCase();
  const all = table
    .list()
    .filter((n) => n.view.name.toLowerCase().includes(t) || n.view.id.startsWith(t));
  const prefixRank = (n: Node) => (n.view.name.toLowerCase().startsWith(t) ? 0 : 1);
  return all
    .sort((a, b) => prefixRank(a) - prefixRank(b) || byName(a, b))
    .slice(0, SUGGESTIONS_MAX);
}
