// The parts of the path API that the Network view uses.

import type { Get } from "../../api/types";

export type Verdict = Report["verdict"];

export const VERDICTS: Record<Verdict, { label: string; style: string }> = {
  ok: { label: "No problem found", style: "ok" },
  problem: { label: "Problem found", style: "warn" },
  inconclusive: { label: "Inconclusive", style: "dim" },
};

export type Finding = Report["findings"][number];
export type Report = Get["paths/report"];
export type TestSummary = Get["paths"]["tests"][number];
export type MeshView = Get["paths/mesh"];
export type Pair = [string, string];
