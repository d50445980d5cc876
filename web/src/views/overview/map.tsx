// The heat map: one cell per node, drawn on a canvas at the largest size that fits.

import { useEffect, useRef, useState } from "preact/hooks";
import { type Column, MAP_COLUMNS } from "../../cluster/columns";
import { isBest, problemsOf, troubleOf } from "../../cluster/problems";
import { best, CELLS, type Node, tick } from "../../cluster/store";
import { STATE_SYMBOLS } from "../../components";
import { colour, css, TROUBLE } from "../../components/colour";
import { dark, navigate, nodeUrl } from "../../dom";
import { troubleClass } from "../../thresholds";
import * as u from "../../units";

/**
 * Candidate cell sizes in pixels, largest first. Large cells show a name and a sparkline, medium
 * ones a value, and small ones only a colour.
 */
const SIZES: (readonly [number, number])[] = [
  [184, 150],
  [184, 104],
  [160, 88],
  [136, 72],
  [112, 60],
  [88, 46],
  [64, 34],
  [48, 28],
  ...Array.from({ length: 31 }, (_, i) => [36 - i, Math.round((36 - i) * 0.9)] as const),
];
/** Factor by which large cells may shrink to save a row. */
const SQUEEZE = 0.85;
/** Factor by which large cells may grow to fill a row. */
const STRETCH = 1.5;
/** In a lower cell, the sparkline would cross the text. */
const SPARKLINE_CELL_HEIGHT_MIN = 72;
/** A narrower cell has no room for the word that names its problem. */
const TAGGED_CELL_WIDTH_MIN = 22;
const LINE_HEIGHT = 16;
const TITLE_HEIGHT = 22;
const TOOLTIP_PROBLEMS_MAX = 3;
const GAP = 8;
/** Height that each group may always use, even if the map then scrolls. */
const GROUP_ROW_HEIGHT = 34;
/** Groups share a row only if each cell is wide enough for a name. */
const ROW_CELL_WIDTH_MIN = 136;

interface Cell {
  x: number;
  y: number;
  node: Node;
}
interface Layout {
  width: number;
  height: number;
  cell: readonly [number, number];
  cells: Cell[];
  titles: { x: number; y: number; text: string }[];
}

function computeLayout(groups: [string, Node[]][], width: number, maxHeight: number): Layout {
  const titled = groups.length > 1;
  const row = titled && computeRow(groups, width);
  if (row) return row;

  const largestGroup = Math.max(...groups.map(([, nodes]) => nodes.length));
  // With many groups the map scrolls at any cell size, so do not shrink cells needlessly.
  const minHeight = titled ? groups.length * (TITLE_HEIGHT + GAP + GROUP_ROW_HEIGHT) : 0;

  for (const size of SIZES) {
    const fit = Math.floor(width / size[0]);
    if (fit < 2 && largestGroup > 1 && size[0] > 88) continue;
    const perRow =
      size[0] >= 88 && largestGroup <= width / (size[0] * SQUEEZE)
        ? largestGroup
        : Math.max(1, Math.min(largestGroup, fit));
    const cell =
      size[0] < 88 ? size : ([Math.min(width / perRow, size[0] * STRETCH), size[1]] as const);

    const cells: Cell[] = [];
    const titles: Layout["titles"] = [];
    let y = 0;
    for (const [name, nodes] of groups) {
      if (titled) {
        titles.push({ x: 0, y, text: `${name}  ${nodes.length}` });
        y += TITLE_HEIGHT;
      }
      for (const [i, node] of nodes.entries())
        cells.push({ x: (i % perRow) * cell[0], y: y + Math.floor(i / perRow) * cell[1], node });
      y += Math.ceil(nodes.length / perRow) * cell[1] + (titled ? GAP : 0);
    }
    if (y <= Math.max(maxHeight, minHeight) || size === SIZES[SIZES.length - 1])
      return { width, height: Math.max(y, 1), cell, cells, titles };
  }
  throw new Error("unreachable: the smallest size is always accepted");
}

/** Places all groups side by side, or returns null if their cells would be too narrow. */
function computeRow(groups: [string, Node[]][], width: number): Layout | null {
  const count = groups.reduce((sum, [, nodes]) => sum + nodes.length, 0);
  const cellWidth = (width - GAP * (groups.length - 1)) / count;
  if (cellWidth < ROW_CELL_WIDTH_MIN) return null;

  const cell = [Math.min(cellWidth, SIZES[0]![0] * STRETCH), SIZES[1]![1]] as const;
  const layout: Layout = { width, height: TITLE_HEIGHT + cell[1], cell, cells: [], titles: [] };
  for (const [index, [name, nodes]] of groups.entries()) {
    const x = () => layout.cells.length * cell[0] + index * GAP;
    layout.titles.push({ x: x(), y: 0, text: `${name}  ${nodes.length}` });
    for (const node of nodes) layout.cells.push({ x: x(), y: TITLE_HEIGHT, node });
  }
  return layout;
}

function draw(
  canvas: HTMLCanvasElement,
  layout: Layout,
  column: Column,
  selectedId: string | null,
): void {
  const ratio = devicePixelRatio || 1;
  const [w, h] = layout.cell;
  const pixelWidth = Math.round(layout.width * ratio);
  const pixelHeight = Math.round(layout.height * ratio);
  if (canvas.width !== pixelWidth || canvas.height !== pixelHeight) {
    canvas.width = pixelWidth;
    canvas.height = pixelHeight;
    canvas.style.height = `${layout.height}px`;
  }

  const ctx = canvas.getContext("2d")!;
  ctx.setTransform(ratio, 0, 0, ratio, 0, 0);
  ctx.clearRect(0, 0, layout.width, layout.height);
  const isDark = dark.value;
  const background = css("--inset");
  const muted = css("--muted");
  const accent = css("--good");
  const text = css("--text");
  const font = css("--font");

  ctx.textBaseline = "top";
  ctx.fillStyle = muted;
  ctx.font = `600 12px ${font}`;
  for (const t of layout.titles) ctx.fillText(t.text, t.x, t.y + 4);

  const gap = w >= 28 ? 3 : w >= 12 ? 2 : 1;
  const radius = w >= 64 ? 7 : w >= 22 ? 4 : w >= 12 ? 2 : 0;
  for (const { x, y, node } of layout.cells) {
    const level = node.up || node.view.state === "stale" ? (column.level?.(node) ?? null) : null;
    const down = node.view.state === "down";
    const trouble = troubleOf(node);
    const problem = trouble && problemsOf(node)[0];
    const usual = level === null ? { fill: background, foreground: muted } : colour(level, isDark);
    // A large tile has room for a warning beside its value.
    const isFlagged = trouble === "warning" && w >= 28;
    const paint = trouble && !isFlagged ? TROUBLE[trouble] : usual;
    // Old values fade, but a critical problem does not.
    const isOld = node.view.state === "stale" || node.staleness() === 2;
    ctx.globalAlpha = isOld && trouble !== "critical" ? 0.45 : 1;
    ctx.fillStyle = paint.fill;
    ctx.beginPath();
    ctx.roundRect(x, y, w - gap, h - gap, radius);
    ctx.fill();
    if (level === null && !down) {
      ctx.strokeStyle = muted;
      ctx.lineWidth = 1;
      ctx.setLineDash(w >= 22 ? [3, 3] : []);
      ctx.stroke();
      ctx.setLineDash([]);
    }

    if (isFlagged) {
      ctx.fillStyle = TROUBLE.warning.fill;
      ctx.beginPath();
      ctx.roundRect(x, y + h - gap - 6, w - gap, 6, [0, 0, radius, radius]);
      ctx.fill();
    }

    if (h >= SPARKLINE_CELL_HEIGHT_MIN && column.trace && node.up && !problem)
      drawSparkline(
        ctx,
        node,
        column,
        x + 10,
        y + h * 0.56,
        w - gap - 20,
        h * 0.34,
        paint.foreground,
      );
    ctx.globalAlpha = 1;
    ctx.fillStyle = paint.foreground;
    if (w >= 88) {
      ctx.font = `600 ${w >= 136 ? 13 : 11}px ${font}`;
      const star = isBest(node)
        ? "★ "
        : node.view.state === "alive"
          ? trouble
            ? "▲ "
            : ""
          : `${STATE_SYMBOLS[node.view.state]} `;
      drawTruncated(ctx, star + node.view.name, x + 10, y + 8, w - gap - 20);
      ctx.font = `${w >= 136 ? 13 : 11}px ${font}`;
      const top = y + (w >= 136 ? 26 : 23);
      const lines = Math.floor((y + h - gap - (isFlagged ? 6 : 2) - top) / LINE_HEIGHT);
      const drained = node.view.drained ? ", drained" : "";
      const value = (node.up ? column.text(node) : node.view.state) + drained;
      const reason = problem && (lines > 1 ? problem.message : problem.tag);
      drawWrapped(ctx, reason || value, x + 10, top, w - gap - 20, Math.max(1, lines));
    } else if (problem && w >= TAGGED_CELL_WIDTH_MIN) {
      ctx.font = `600 ${w >= 48 ? 11 : 9}px ${font}`;
      ctx.fillText(problem.tag, x + 2, y + (h - gap) / 2 - (isFlagged ? 7 : 5), w - gap - 4);
    } else if (w >= 36 && node.up) {
      ctx.font = `10px ${font}`;
      drawTruncated(
        ctx,
        column.text(node).replace(" %", "%"),
        x + 4,
        y + (h - gap) / 2 - 5,
        w - gap - 6,
      );
    } else if (w >= 12 && !node.up) {
      ctx.font = `${Math.min(w - 3, 11)}px ${font}`;
      ctx.fillText(STATE_SYMBOLS[node.view.state], x + 2, y + 1);
    }

    if (isBest(node) || node.view.id === selectedId) {
      ctx.strokeStyle = node.view.id === selectedId ? text : accent;
      ctx.lineWidth = w >= 28 ? 2.5 : 2;
      ctx.beginPath();
      ctx.roundRect(x + 1, y + 1, w - gap - 2, h - gap - 2, radius);
      ctx.stroke();
    }
  }
}

function drawSparkline(
  ctx: CanvasRenderingContext2D,
  node: Node,
  column: Column,
  x: number,
  y: number,
  w: number,
  h: number,
  foreground: string,
): void {
  ctx.strokeStyle = foreground;
  ctx.globalAlpha = 0.6;
  ctx.lineWidth = 1.5;
  ctx.beginPath();
  let drawing = false;
  for (let i = 0; i < CELLS; i++) {
    const level = node.levelAt(column.trace!, i);
    if (level === null) {
      drawing = false;
      continue;
    }
    const px = x + (i / (CELLS - 1)) * w;
    const py = y + (1 - level) * h;
    if (drawing) ctx.lineTo(px, py);
    else ctx.moveTo(px, py);
    drawing = true;
  }
  ctx.stroke();
}

/** Draws text in at most `lines` lines, and truncates the last. */
function drawWrapped(
  ctx: CanvasRenderingContext2D,
  text: string,
  x: number,
  y: number,
  maxWidth: number,
  lines: number,
): void {
  const words = text.slice(0, 200).split(" ");
  for (let line = 0; line < lines && words.length > 0; line++) {
    let count = line === lines - 1 ? words.length : 1;
    const fits = (count: number) =>
      ctx.measureText(words.slice(0, count).join(" ")).width <= maxWidth;
    while (count < words.length && fits(count + 1)) count++;
    drawTruncated(ctx, words.splice(0, count).join(" "), x, y + line * LINE_HEIGHT, maxWidth);
  }
}

function drawTruncated(
  ctx: CanvasRenderingContext2D,
  text: string,
  x: number,
  y: number,
  maxWidth: number,
): void {
  let t = text;
  if (ctx.measureText(t).width > maxWidth) {
    while (t.length > 1 && ctx.measureText(`${t}…`).width > maxWidth) t = t.slice(0, -1);
    t = `${t}…`;
  }
  ctx.fillText(t, x, y);
}

/** Describes a node for screen readers. */
function describeNode(node: Node, column: Column): string {
  const age = node.age();
  const ageText = age === null ? "no data yet" : `${u.age(age)} old`;
  const problems = problemsOf(node).map((one) => `, ${one.severity}: ${one.message}`);
  const star = isBest(node) ? ", one of the best nodes" : "";
  const drained = node.view.drained ? ", drained" : "";
  return `${node.view.name}, ${node.view.state}${drained}, ${column.title} ${column.text(node)}, ${ageText}${star}${problems.join("")}`;
}

export function NodeMap({ groups, column }: { groups: [string, Node[]][]; column: Column }) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const container = useRef<HTMLDivElement>(null);
  const layout = useRef<Layout | null>(null);
  const [size, setSize] = useState({ width: 0, maxHeight: 0 });
  const [selection, setSelection] = useState<{ id: string; byKeyboard: boolean } | null>(null);
  const frame = useRef(0);
  const pointer = useRef("");

  useEffect(() => {
    const element = container.current!;
    const measure = () => {
      const top = element.getBoundingClientRect().top + scrollY;
      setSize({ width: element.clientWidth, maxHeight: Math.max(260, innerHeight - top - 48) });
    };
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    addEventListener("resize", measure);
    return () => {
      observer.disconnect();
      removeEventListener("resize", measure);
    };
  }, []);

  // Reading these signals redraws the map when the data, best nodes or theme change.
  const revision = `${tick.value} ${best.value.length} ${dark.value}`;
  useEffect(() => {
    if (size.width === 0) return;
    layout.current = computeLayout(groups, size.width, size.maxHeight);
    cancelAnimationFrame(frame.current);
    frame.current = requestAnimationFrame(() => {
      if (!canvas.current || !layout.current) return;
      draw(canvas.current, layout.current, column, selection?.id ?? null);
    });
  }, [revision, groups, column, size, selection]);

  const cellAt = (e: PointerEvent | MouseEvent): Cell | undefined => {
    const l = layout.current;
    if (!l) return undefined;
    const r = canvas.current!.getBoundingClientRect();
    const [x, y] = [e.clientX - r.left, e.clientY - r.top];
    return l.cells.find((c) => x >= c.x && x < c.x + l.cell[0] && y >= c.y && y < c.y + l.cell[1]);
  };
  const cells = layout.current?.cells ?? [];
  const selectedCell = selection ? cells.find((c) => c.node.view.id === selection.id) : undefined;

  const onKeyDown = (e: KeyboardEvent) => {
    const l = layout.current;
    if (!l || l.cells.length === 0) return;
    // Compare IDs, because the cells are rebuilt for every batch.
    const i = selection ? l.cells.findIndex((c) => c.node.view.id === selection.id) : -1;
    const from = l.cells[Math.max(i, 0)]!;
    const verticalNeighbour = (direction: number) => {
      // Find the nearest cell in the adjacent row.
      const rows = l.cells.filter((c) => (c.y - from.y) * direction > 0);
      const y =
        direction > 0 ? Math.min(...rows.map((c) => c.y)) : Math.max(...rows.map((c) => c.y));
      const row = rows.filter((c) => c.y === y);
      return row.reduce(
        (a, b) => (Math.abs(b.x - from.x) < Math.abs(a.x - from.x) ? b : a),
        row[0] ?? from,
      );
    };

    const moves: Record<string, () => Cell | undefined> = {
      ArrowRight: () => l.cells[Math.min(i + 1, l.cells.length - 1)],
      ArrowLeft: () => l.cells[Math.max(i - 1, 0)],
      ArrowDown: () => (i < 0 ? from : verticalNeighbour(1)),
      ArrowUp: () => (i < 0 ? from : verticalNeighbour(-1)),
      Home: () => l.cells[0],
      End: () => l.cells[l.cells.length - 1],
    };
    moves.j = moves.ArrowDown!;
    moves.k = moves.ArrowUp!;

    if (e.key === "Enter" && selectedCell) {
      navigate(nodeUrl(selectedCell.node.view.id));
    } else if (e.key === "Escape") {
      setSelection(null);
    } else if (moves[e.key]) {
      const cell = moves[e.key]!();
      if (cell) setSelection({ id: cell.node.view.id, byKeyboard: true });
    } else {
      return;
    }
    e.preventDefault();
  };

  return (
    <div class="map" ref={container}>
      <canvas
        ref={canvas}
        tabIndex={0}
        role="application"
        aria-label={`Map of ${groups.reduce((sum, [, nodes]) => sum + nodes.length, 0)} nodes, coloured by ${column.title}. Arrow keys move, Enter opens a node.`}
        onPointerMove={(e) => {
          // Browsers also fire this event when content moves under a stationary pointer. That must
          // not override a keyboard selection.
          const position = `${e.clientX} ${e.clientY}`;
          if (position === pointer.current) return;
          pointer.current = position;
          const cell = cellAt(e);
          setSelection(cell ? { id: cell.node.view.id, byKeyboard: false } : null);
        }}
        onPointerLeave={() => setSelection(null)}
        onBlur={() => setSelection(null)}
        onClick={(e) => {
          const cell = cellAt(e);
          if (cell) navigate(nodeUrl(cell.node.view.id));
        }}
        onKeyDown={onKeyDown}
      />
      <p class="hidden" aria-live="polite">
        {selectedCell && selection?.byKeyboard ? describeNode(selectedCell.node, column) : ""}
      </p>
      {selectedCell && layout.current && <Tooltip cell={selectedCell} layout={layout.current} />}
    </div>
  );
}

function Tooltip({ cell, layout }: { cell: Cell; layout: Layout }) {
  void tick.value;
  const { node } = cell;
  const right = cell.x > layout.width / 2;
  const position = {
    top: `${cell.y + layout.cell[1] + 6}px`,
    ...(right
      ? { right: `${Math.max(0, layout.width - cell.x - layout.cell[0])}px` }
      : { left: `${cell.x}px` }),
  };
  const age = node.age();
  return (
    <div class="tip" style={position} aria-hidden="true">
      <p>
        <strong>{node.view.name}</strong> {isBest(node) && <span class="star">★ best</span>}
      </p>
      <p class="dim">
        {STATE_SYMBOLS[node.view.state]} {node.view.state},{" "}
        {age === null ? "no data yet" : `${u.age(age)} old`}, zone {node.view.zone}
      </p>
      {node.view.drained && <p>drained: {node.view.drained}</p>}
      {problemsOf(node)
        .slice(0, TOOLTIP_PROBLEMS_MAX)
        .map(({ severity, message }) => (
          <p key={message} class={troubleClass(severity)}>
            {message}
          </p>
        ))}
      <dl>
        {MAP_COLUMNS.filter((c) => c.level!(node) !== null).map((c) => (
          <div key={c.name}>
            <dt>{c.title}</dt>
            <dd>{c.text(node)}</dd>
          </div>
        ))}
      </dl>
    </div>
  );
}

/** The legend of the heat map. */
export function Scale({ column, nodes }: { column: Column; nodes: Node[] }) {
  const troubles = new Set(nodes.flatMap((node) => troubleOf(node) ?? []));
  const steps = Array.from({ length: 24 }, (_, i) => i / 23);
  const [from, to] =
    column.name === "health"
      ? ["healthy", "unhealthy"]
      : column.name === "net"
        ? ["1 kB/s", "10 GB/s"]
        : ["0 %", "100 %"];
  const ends =
    column.name === "temp"
      ? ["30 °C", "95 °C"]
      : column.name === "load"
        ? ["0", "1 per CPU"]
        : [from, to];
  return (
    <span class="scale" role="img" aria-label={`Colours from ${ends[0]} to ${ends[1]}`}>
      <span>{ends[0]}</span>
      <span class="scale-steps">
        {steps.map((s) => (
          <i key={s} style={{ background: colour(s, dark.value).fill }} />
        ))}
      </span>
      <span>{ends[1]}</span>
      {[...troubles].sort().map((trouble) => (
        <span
          key={trouble}
          class="scale-down"
          style={{ background: TROUBLE[trouble].fill, color: TROUBLE[trouble].foreground }}
        >
          {trouble === "critical" ? "down or critical" : trouble}
        </span>
      ))}
    </span>
  );
}
