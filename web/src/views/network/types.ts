// The parts of the path API that the Network view uses.

export type Verdict = "ok" | "problem" | "inconclusive";

export const VERDICTS: Record<Verdict, { label: string; style: string }> = {
  ok: { label: "No problem found", style: "ok" },
  problem: { label: "Problem found", style: "warn" },
  inconclusive: { label: "Inconclusive", style: "dim" },
};

export interface Finding {
  severity: "info" | "warning" | "critical";
  domain: "host_a" | "network" | "host_b";
  summary: string;
  evidence: string[];
  advice: string;
  command: string | null;
  contact: string | null;
}

export interface Report {
  id: string;
  time: number;
  verdict: Verdict;
  summary: string;
  partial: boolean;
  findings: Finding[];
  overview: { label: string; forward: string; reverse: string }[];
  measurements: Record<"a" | "b", { name: string }>;
}

export interface TestSummary {
  id: string;
  time: number;
  a: string;
  b: string;
  verdict: Verdict;
  rule: string | null;
  capped: boolean;
  forward_bits_per_second: number | null;
  reverse_bits_per_second: number | null;
}

export interface Link {
  from: string;
  to: string;
  rtt_seconds: number | null;
  loss: number;
}

export interface MeshView {
  schedules: Record<string, unknown>;
  links: Link[];
  unanswered: string[];
  omitted: number;
}

export type Pair = [string, string];
