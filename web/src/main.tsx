import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { Banner, Header, SectionBar } from "./app/header";
import { Help } from "./app/help";
import { LOGIN_PATH, Login } from "./app/login";
import { startLiveUpdates } from "./cluster/live";
import { announcement, navigate, route, theme } from "./dom";
import { NodePage } from "./views/node";
// Order matters: narrow.css overrides the others.
import "./style/base.css";
import "./style/header.css";
import "./style/panels.css";
import "./style/overview.css";
import "./style/table.css";
import "./style/node.css";
import "./style/placement.css";
import "./style/zones.css";
import "./style/states.css";
import "./style/narrow.css";
import { fullTitle, VIEWS, viewOf } from "./app/views";
import { Empty } from "./components";

function App() {
  const [help, setHelp] = useState(false);
  const { view, param } = route.value;
  const main = useRef<HTMLElement>(null);
  const current = viewOf(route.value);
  const View = view === "node" ? NodePage : current?.component;

  useEffect(() => {
    if (current) document.title = `${fullTitle(current)}, peermon`;
    else if (!View) document.title = "Page not found, peermon";
    scrollTo(0, 0);
  }, [view, param]);

  useEffect(() => {
    const onKeyDown = (e: KeyboardEvent) => {
      const target = e.target as HTMLElement;
      if (
        e.ctrlKey ||
        e.altKey ||
        e.metaKey ||
        target.closest("input, select, textarea, dialog, .query-editor")
      )
        return;
      const shortcut = VIEWS.find(({ key }) => key === e.key);
      if (e.key === "/")
        (document.getElementById("filter") ?? document.getElementById("search"))?.focus();
      else if (e.key === "?") setHelp(true);
      else if (e.key === "t") document.querySelector<HTMLElement>("[data-theme-switch]")?.click();
      else if (e.key === "Escape" && route.value.view === "node") history.back();
      else if (shortcut) navigate(`#/${shortcut.path}`);
      else if (["j", "k", "ArrowDown", "ArrowUp"].includes(e.key) && !target.closest(".rows")) {
        // Forward navigation keys to the table even if it does not have focus.
        const rows = document.querySelector<HTMLElement>(".rows:not(.expanded)");
        if (!rows) return;
        rows.focus();
        rows.dispatchEvent(new KeyboardEvent("keydown", { key: e.key, bubbles: true }));
      } else return;
      e.preventDefault();
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);

  return (
    <>
      <a
        class="skip"
        href="#main"
        onClick={(e) => {
          e.preventDefault();
          main.current?.focus();
        }}
      >
        Skip to content
      </a>
      <Header onHelp={() => setHelp(true)} />
      {/* The overview has its own totals, and a node has its own tabs. */}
      {view !== "overview" && view !== "node" && <SectionBar />}
      <Banner />
      <main ref={main} id="main" tabIndex={-1} data-view={view}>
        {View ? (
          <View />
        ) : (
          <Empty title="Page not found">
            <a href="#/">Go to the overview</a>
          </Empty>
        )}
      </main>
      <p class="hidden" role="status">
        {announcement.value}
      </p>
      <Help open={help} onClose={() => setHelp(false)} />
    </>
  );
}

function start() {
  if (location.pathname === LOGIN_PATH) history.replaceState(null, "", `/${location.hash}`);
  startLiveUpdates();
  render(<App />, page);
}

const page = document.getElementById("page")!;
page.replaceChildren();
void theme.value;
if (location.pathname === LOGIN_PATH) render(<Login onDone={start} />, page);
else start();
