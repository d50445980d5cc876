// Generated from the OpenAPI document by `make web-types`. Do not edit.

export type LiveRow = [
  {
    [k: string]: unknown;
  },
  {
    [k: string]: unknown;
  },
];

export interface Responses {
  get: {
    "addresses/verify": {
      address: string;
    };
    administrators: {
      added: number;
      added_by: string;
      id: string;
      name: string;
      revoked: boolean;
    }[];
    "alertmanager/alerts": unknown;
    "alertmanager/alerts/groups": unknown;
    "alertmanager/receivers": unknown;
    "alertmanager/silence/{id}": unknown;
    "alertmanager/silences": unknown;
    "alertmanager/status": unknown;
    alerts: {
      alerts: Alert[];
      is_starting?: boolean;
      lost?: string[];
      silenced_by?: {
        [k: string]: string;
      };
      unreachable: string[];
    };
    "alerts/job-receivers": string[];
    "alerts/matchers": {
      match: string[];
      warnings: string[];
    };
    "alerts/preview": {
      episodes: AlertEpisode[];
      from: number;
      to: number;
      warnings: string[];
    };
    "alerts/receivers": ({
      from?: string | null;
      home?: string | null;
      http_config?: {
        [k: string]: unknown;
      };
      imported?: boolean;
      jobs?: boolean;
      kind:
        | "webhook"
        | "smtp"
        | "slack"
        | "ntfy"
        | "pagerduty"
        | "telegram"
        | "discord"
        | "msteams"
        | "msteamsv2"
        | "alertmanager"
        | "command"
        | "heartbeat";
      link?: string | null;
      node_ids?: NodeRefs;
      nodes?: string | null;
      options?: {
        [k: string]: unknown;
      };
      record_only?: boolean;
      routing?: AlertRouting;
      target: string;
      to?: string[];
      [k: string]: unknown;
    } & {
      error?: string | null;
      name: string;
      owner?: string | null;
      revision?: string;
      standbys: string[];
    })[];
    "alerts/routes": {
      inhibit_rules: InhibitRule[];
      is_dropped: boolean;
      labels?: {
        [k: string]: string;
      } | null;
      routes: AlertRouteView[];
    };
    "alerts/rules": ({
      action?: AlertAction;
      advice?: string;
      alert_name?: string | null;
      annotations?: {
        [k: string]: string;
      };
      clear?: string | null;
      enabled?: boolean;
      flap_limit?: number;
      for?: number;
      group?: string | null;
      ignores_daemons?: boolean;
      imported?: boolean;
      interval?: number | null;
      keep_firing_for?: number;
      labels?: {
        [k: string]: string;
      };
      limit?: number | null;
      message?: string | null;
      record?: string | null;
      severity?: "info" | "warning" | "critical";
      when?: string;
      [k: string]: unknown;
    } & {
      error?: string | null;
      name: string;
      notes?: string[];
      source: string;
      unmatched?: string | null;
    })[];
    "alerts/search": {
      alerts: Alert[];
      omitted: number;
      unreachable: string[];
    };
    "alerts/silences": (Silence & {
      active: boolean;
      window_end: number;
      window_start: number;
    })[];
    "alerts/why": {
      steps: AlertStep[];
      summary: string[];
      warnings: string[];
    };
    audit: {
      action: string;
      author: string;
      detail: string;
      time: number;
    }[];
    best: BestResponse;
    challenge: Challenge;
    channels: {
      cost: number;
      drops: number;
      name: string;
      owner: string;
      rate: number;
      scope: "cluster" | "node" | "client" | "served";
      sources: number;
      subscribers: number;
      throttled: boolean;
      watch: Watch;
    }[];
    claims: ClaimView[];
    compare: {
      findings: ComparisonFinding[];
      from: number;
      groups: SimilarNodes[];
      omitted: Omission[];
      summary: string;
      to: number;
      unanswered: UnansweredNode[];
      warnings: string[];
    };
    config: {
      applied: boolean;
      error?: string | null;
      node: string;
      values: ConfigValue[];
    }[];
    "config/overrides": {
      ids?: NodeRefs;
      key: string;
      nodes?: string[] | null;
      value: string;
    }[];
    dashboards: {
      author: string;
      bytes: number;
      name: string;
      panels: number;
      revision: string;
      title: string;
      updated: number;
    }[];
    "dashboards/get": DashboardSummary & {
      dashboard: Dashboard;
    };
    "dashboards/name": {
      name: string;
    };
    devices: DeviceStats;
    diagnostics: {
      missing: {
        [k: string]: string;
      };
      parts: {
        [k: string]: unknown;
      };
    };
    doctor: {
      checks: DoctorCheck[];
      node: string;
    };
    drains: {
      author?: string | null;
      node: string;
      reason: string;
      silenced_until?: number | null;
      until?: number | null;
    }[];
    facts: {
      help: string;
      name: string;
      unit: string;
    }[];
    faults: {
      faults: FaultView[];
      unanswered: {
        [k: string]: string;
      };
    };
    "files/contents": {
      files: {
        [k: string]: string;
      };
    };
    "files/processes": {
      listed: boolean;
      next?: number | null;
      processes: ProcessFiles[];
      users: {
        [k: string]: string;
      };
    };
    gpus: {
      gpus: GpuStatus[];
      unanswered: {
        [k: string]: string;
      };
    };
    health: HealthResponse;
    "history/copies": CopiesView[];
    "history/events": {
      events: JournalEvent[];
      truncated: boolean;
      unanswered: UnansweredNode[];
    };
    "history/import": {
      free_bytes: number;
      imported: ImportPeriod[];
      node: string;
      retention: number[];
      size_max: number;
    };
    "history/metrics": string[];
    "history/processes": ProcessesResponse & {
      time: number;
    };
    "history/recorded": {
      bytes: number;
      id: string;
      imports: number;
      is_running: boolean;
      jobs: {
        [k: string]: number;
      };
      name: string;
      since: number;
      until: number;
    }[];
    "history/report": {
      from: number;
      gap?: HistoryGap | null;
      gpu_users?: GpuUserTotals[];
      nodes: NodeUtilisation[];
      to: number;
      unanswered: UnansweredNode[];
      users: UserTotals[];
    };
    "history/sizing": {
      disk_limit_bytes: number;
      disk_needed_bytes: number;
      fitting_seconds: number;
      has_enough_memory: boolean;
      is_disk_too_small: boolean;
      memory_needed_bytes: number;
      retention_seconds: number;
      samples_per_second: number;
      series: number;
    };
    invitations: {
      admin: boolean;
      author: string;
      expires: number;
      id: string;
      labels?: {
        [k: string]: string;
      };
      members: string[];
      reusable: boolean;
      state: string;
    }[];
    jobs: {
      jobs: JobTotals[];
      shares?: JobShare[];
      truncated: boolean;
      unanswered: UnansweredNode[];
      users: UserAllocation[];
    };
    "jobs/report": JobUsage & {
      advice: string;
      end: number;
      gpu_usage?: JobGpu[];
      id: string;
      imbalance?: number | null;
      launch?: JobLaunch | null;
      name: string;
      nodes: (JobUsage & {
        node: string;
        seconds: number;
        state: "finished" | "failed" | "lost" | "cancelled" | "unknown" | "waiting" | "running";
        timeline: JobTimeline;
      })[];
      others: OtherJob[];
      start: number;
      state: "finished" | "failed" | "lost" | "cancelled" | "unknown" | "waiting" | "running";
      timeline: JobTimeline;
      user: string;
    } & {
      differences?: ComparisonFinding[];
      unanswered: UnansweredNode[];
      waiting?: WaitingJob | null;
      warnings: string[];
    };
    "jobs/waiting": {
      jobs: WaitingJob[];
      unanswered: {
        [k: string]: string;
      };
      users: JobShare[];
    };
    "jobs/why": {
      causes: JobCause[];
      gap?: HistoryGap | null;
      job: string;
      summary: string[];
      unanswered: UnansweredNode[];
    };
    keys: {
      fingerprint: string;
      held_by: number;
      id: number;
      sending: boolean;
      total: number;
    }[];
    members: {
      id: string;
      invitation?: string | null;
      name: string;
      role: "root" | "admin" | "member" | "unadmitted" | "revoked";
      state?: "alive" | "suspect" | "down" | "stopped" | "stale" | "off" | null;
      synchronised?: boolean | null;
      this: boolean;
    }[];
    metrics: {
      omitted: number;
      series: (WatchSample & {
        help: string;
        kind: "gauge" | "counter";
      })[];
    };
    modules: {
      deployed: number;
      deployed_by: string;
      description: string;
      inputs: string[];
      instances: ModuleInstance[];
      kind: "wasm" | "ebpf";
      metrics: string[];
      name: string;
      nodes: string;
      params: {
        [k: string]: number;
      };
      sha256: string;
    }[];
    nodes: NodeView[];
    "nodes/{node}": NodeView;
    "nodes/{node}/devices": DeviceStats;
    "nodes/{node}/diagnostics": {
      missing: {
        [k: string]: string;
      };
      parts: {
        [k: string]: unknown;
      };
    };
    "nodes/{node}/health": HealthResponse;
    "nodes/{node}/processes": ProcessesResponse;
    "nodes/{node}/status": Status;
    "openapi.json": {
      [k: string]: unknown;
    };
    paths: {
      tests: PathTestSummary[];
      warning?: string | null;
    };
    "paths/estimate": {
      bits_per_second: number;
      capped: boolean;
      latest: number;
      max_seconds: number;
      min_seconds: number;
      other_bits_per_second?: number | null;
      seconds: number;
      tests: number;
    };
    "paths/mesh": {
      links: MeshLink[];
      omitted: number;
      schedules: {
        [k: string]: MeshSchedule;
      };
      unanswered: string[];
    };
    "paths/report": {
      baseline?: PathBaseline | null;
      findings: PathFinding[];
      id: string;
      measurements: {
        [k: string]: unknown;
      };
      overview: PathOverviewRow[];
      partial: boolean;
      summary: string;
      time: number;
      verdict: "ok" | "problem" | "inconclusive";
    };
    problems: {
      problems: Problem[];
      warnings: string[];
    };
    processes: ProcessesResponse;
    "processes/arguments": {
      arguments: string[];
      pid: number;
    }[];
    "processes/search": {
      nodes: ProcessesResponse[];
      unanswered: {
        [k: string]: string;
      };
    };
    "prometheus/targets": ScrapeTarget[];
    query: {
      from?: number | null;
      gap?: HistoryGap | null;
      incomplete?: IncompleteRecord[];
      infos: string[];
      result_type: "scalar" | "string" | "vector" | "matrix";
      series: ResultSeries[];
      step?: number | null;
      text?: string | null;
      time: number;
      unanswered: UnansweredNode[];
      warnings: string[];
    };
    "query/explain": {
      expansion: string;
      node: string;
      parts: ExplainedPart[];
      rest: string;
    };
    "query/labels": {
      metadata: MetricMetadata[];
      series: {
        [k: string]: string;
      }[];
      values: string[];
      warnings: string[];
    };
    "query/prometheus": {
      [k: string]: unknown;
    };
    select: {
      gap?: HistoryGap | null;
      series: SelectedSeries[];
      unanswered: UnansweredNode[];
    };
    series: SeriesResponse;
    services: {
      instances: (ServiceRecord & {
        address: string;
        drained: boolean;
        load?: number | null;
        node: string;
        node_id: string;
      })[];
      warnings: string[];
    };
    "services/prometheus": {
      labels: {
        [k: string]: string;
      };
      targets: string[];
    }[];
    settings: {
      author: string;
      key: string;
      time: number;
      value: unknown;
    }[];
    "settings/secrets": {
      audience: string;
      readers: string[];
      settings: string[];
    }[];
    sources: {
      sources: SourceView[];
      unanswered: {
        [k: string]: string;
      };
    };
    sql: {
      columns: string[];
      events_truncated: boolean;
      rows: unknown[][];
      unanswered: UnansweredNode[];
      warnings?: string[];
    };
    status: Status;
    targets: {
      dropped?: TargetView[];
      dropped_total?: number;
      pending?: TargetView[];
      targets: TargetView[];
      unanswered: {
        [k: string]: string;
      };
    };
    "targets/jobs": {
      external_labels: {
        [k: string]: string;
      };
      jobs: ScrapeJob[];
    };
    tokens: {
      created: number;
      created_by: string;
      expires?: number | null;
      name: string;
      role: "viewer" | "user" | "admin";
    }[];
    updates: {
      available?: string | null;
      nodes: NodeUpdate[];
      rollout?: RolloutView | null;
    };
    whoami: {
      identity: string;
      job_owner?: string | null;
      role: "viewer" | "user" | "admin";
    };
    why: {
      differences?: ComparisonFinding[] | null;
      events: JournalEvent[];
      gap?: HistoryGap | null;
      headline?: string;
      is_now?: boolean;
      is_unknown?: boolean;
      kernel_warnings?: JournalEvent[];
      node: string;
      outage?: Period | null;
      resources: ResourceReport[];
      summary: string[];
      time: number;
      unanswered: UnansweredNode[];
    };
    workloads: {
      omitted: number;
      unanswered: {
        [k: string]: string;
      };
      workloads: WorkloadView[];
    };
    zones: ZoneView[];
  };
  post: {
    "administrators/add": {
      cluster: string;
      id: string;
      name: string;
    };
    "administrators/revoke": {
      node: string;
      warnings: string[];
    };
    "alertmanager/alerts/post": string;
    "alertmanager/silences/expire": string;
    "alertmanager/silences/post": string;
    "alerts/apply": {
      differences?: AlertDifference[];
      previous_file?: string | null;
      warnings: string[];
    };
    "alerts/compare": {
      differences: AlertingMismatch[];
      integrations: number;
    };
    "alerts/receivers/check": {
      detail: string;
      nodes: string[];
      outcome: "reached" | "failed" | "unchecked" | "off";
      receiver: string;
    }[];
    "alerts/receivers/save": {
      differences?: AlertDifference[];
      previous_file?: string | null;
      warnings: string[];
    };
    "alerts/receivers/test": {
      error?: string | null;
      node: string;
    }[];
    "alerts/remove": {
      differences?: AlertDifference[];
      previous_file?: string | null;
      warnings: string[];
    };
    "alerts/silences/create": Silence & {
      active: boolean;
      window_end: number;
      window_start: number;
    };
    announce: NoticeView[];
    best: BestResponse;
    "channels/create": {
      cost: number;
      drops: number;
      name: string;
      owner: string;
      rate: number;
      scope: "cluster" | "node" | "client" | "served";
      sources: number;
      subscribers: number;
      throttled: boolean;
      watch: Watch;
    };
    "channels/delete": {
      cost: number;
      drops: number;
      name: string;
      owner: string;
      rate: number;
      scope: "cluster" | "node" | "client" | "served";
      sources: number;
      subscribers: number;
      throttled: boolean;
      watch: Watch;
    };
    "channels/set": {
      cost: number;
      drops: number;
      name: string;
      owner: string;
      rate: number;
      scope: "cluster" | "node" | "client" | "served";
      sources: number;
      subscribers: number;
      throttled: boolean;
      watch: Watch;
    };
    claims: ClaimView;
    "claims/cancel": ClaimView;
    "config/set": {
      ids?: NodeRefs;
      key: string;
      nodes?: string[] | null;
      value: string;
    }[];
    "dashboards/convert": {
      dashboard: Dashboard;
      unsupported: UnsupportedFeature[];
    };
    "dashboards/remove": {
      author: string;
      bytes: number;
      name: string;
      panels: number;
      revision: string;
      title: string;
      updated: number;
    };
    "dashboards/save": {
      author: string;
      bytes: number;
      name: string;
      panels: number;
      revision: string;
      title: string;
      updated: number;
    };
    drain: string[];
    "exports/apply": {
      added: string[];
      changed: string[];
      removed: string[];
    };
    "faults/acknowledge": {
      acknowledged_by?: string | null;
      clears: string;
      component: string;
      device: string;
      effect: "record" | "device" | "degraded" | "avoid";
      evidence?: string;
      id: number;
      kind: string;
      next_step: string;
      node: string;
      reason: string;
      since: number;
    }[];
    "history/delete": unknown;
    "history/import": {
      bytes: number;
      samples: number;
    };
    "history/import/finish": {
      unconfirmed: string[];
    };
    "history/import/measure": {
      bytes: number[];
      samples: number;
    };
    "invitations/revoke": {
      admin: boolean;
      author: string;
      expires: number;
      id: string;
      labels?: {
        [k: string]: string;
      };
      members: string[];
      reusable: boolean;
      state: string;
    };
    invite: {
      addresses: string[];
      cluster: string;
      expires: number;
      id: string;
      token?: string | null;
    };
    "jobs/cancel": {
      cancelled: string[];
      unanswered?: {
        [k: string]: string;
      };
    };
    "jobs/submit": {
      gpus: AssignedGpu[][];
      is_impossible?: boolean;
      nodes: BestResponse;
      retry_after: number;
      state: "waiting" | "granted" | "no_room" | "cancelled";
      submitted: number;
    };
    "jobs/update": {
      cancelled: boolean;
      executables?: {
        [k: string]: string;
      };
      failed: {
        [k: string]: string;
      };
      silent?: string[];
      too_old?: string[];
    };
    join: {
      contacting: string[];
      new_cluster: boolean;
    };
    "keys/rotate": {
      fingerprint: string;
      held_by: number;
      id: number;
      sending: boolean;
      total: number;
    }[];
    "members/forget": string[];
    "members/revoke": {
      node: string;
      warnings: string[];
    };
    "modules/deploy": {
      deployed: number;
      deployed_by: string;
      description: string;
      inputs: string[];
      instances: ModuleInstance[];
      kind: "wasm" | "ebpf";
      metrics: string[];
      name: string;
      nodes: string;
      params: {
        [k: string]: number;
      };
      sha256: string;
    };
    "modules/remove": {
      deployed: number;
      deployed_by: string;
      description: string;
      inputs: string[];
      instances: ModuleInstance[];
      kind: "wasm" | "ebpf";
      metrics: string[];
      name: string;
      nodes: string;
      params: {
        [k: string]: number;
      };
      sha256: string;
    };
    "modules/set": {
      deployed: number;
      deployed_by: string;
      description: string;
      inputs: string[];
      instances: ModuleInstance[];
      kind: "wasm" | "ebpf";
      metrics: string[];
      name: string;
      nodes: string;
      params: {
        [k: string]: number;
      };
      sha256: string;
    };
    "paths/mesh/set": unknown;
    "paths/ticket": {
      expires: number;
      url: string;
    };
    push: {
      accepted: number;
    };
    "services/deregister": {
      api_url?: string | null;
      by_admin?: boolean;
      health: "healthy" | "starting" | "failing";
      labels: {
        [k: string]: string;
      };
      name: string;
      owned_since?: number | null;
      owner: string;
      port: number;
      problem?: string | null;
    };
    "services/register": {
      api_url?: string | null;
      by_admin?: boolean;
      health: "healthy" | "starting" | "failing";
      labels: {
        [k: string]: string;
      };
      name: string;
      owned_since?: number | null;
      owner: string;
      port: number;
      problem?: string | null;
    };
    "services/release": {
      name: string;
      owner: string;
    };
    "settings/import": {
      effect: string;
      key: string;
    }[];
    "signed/call":
      | {
          basis?: unknown;
          bodies: string[];
          id: number;
          step: "sign";
        }
      | {
          response: unknown;
          step: "done";
        };
    "signed/signatures":
      | {
          basis?: unknown;
          bodies: string[];
          id: number;
          step: "sign";
        }
      | {
          response: unknown;
          step: "done";
        };
    "sources/add": {
      dropped: number;
      duration?: number | null;
      error?: string | null;
      in_settings: boolean;
      interval?: number | null;
      kind: string;
      last_run?: number | null;
      name: string;
      node?: string | null;
      received: number;
      series: number;
      state: "pending" | "ok" | "warning" | "failed";
      target: string;
      targets?: number;
    };
    "sources/apply": {
      added: string[];
      changed: {
        [k: string]: string[];
      };
      previous_file?: string | null;
      removed: string[];
      site_labels_changed: boolean;
      unchanged: string[];
      warnings?: string[];
    };
    "sources/hosts": {
      local_destinations: string[];
      local_hosts: {
        [k: string]: string[];
      };
      notes: string[];
      problems: string[];
      sizes?: {
        [k: string]: JobSize;
      };
      warnings: string[];
    };
    "sources/remove": unknown;
    "tokens/create": TokenView & {
      token?: string | null;
    };
    "tokens/personal": {
      expires: number;
      node: string;
      token: string;
    };
    "tokens/revoke": {
      created: number;
      created_by: string;
      expires?: number | null;
      name: string;
      role: "viewer" | "user" | "admin";
    };
    undrain: string[];
    "updates/apply": {
      available?: string | null;
      nodes: NodeUpdate[];
      rollout?: RolloutView | null;
    };
    "updates/cancel": {
      available?: string | null;
      nodes: NodeUpdate[];
      rollout?: RolloutView | null;
    };
    "updates/upload": {
      bytes: number;
    };
    "watch/change": {
      allow_unknown?: boolean;
      channel?: string | null;
      deadband?: string | null;
      interval?: number | null;
      nodes?: string | null;
      selector?: string[];
    };
  };
  stream: {
    events:
      | {
          event: "member";
          id: string;
          incarnation: number;
          name: string;
          state: "alive" | "suspect" | "down" | "stopped" | "stale" | "off";
          time_ms: number;
        }
      | {
          event: "record";
          id: string;
          incarnation: number;
          name: string;
          sequence: number;
          time_ms: number;
        }
      | {
          count: number;
          event: "lost";
        };
    files: {
      text?: string | null;
      time: number;
    };
    "files/members": {
      nodes?: {
        [k: string]: "alive" | "suspect" | "down" | "stopped" | "stale" | "off";
      } | null;
    };
    live: LiveUpdate;
    "paths/run":
      | {
          progress: {
            done: number;
            step: string;
            total: number;
          };
        }
      | {
          report: PathReport;
        };
    "services/watch": ServiceRecord & {
      address: string;
      drained: boolean;
      load?: number | null;
      node: string;
      node_id: string;
    } & {
      event: "added" | "changed" | "removed";
      reason?: string | null;
    };
    wait: {
      met: boolean;
      nodes: string[];
      notices: WatchNotice[];
      time: number;
    };
    watch: {
      ended?: WatchSeries[];
      id: number;
      notices: WatchNotice[];
      samples: WatchSample[];
    };
  };
}
export interface Alert {
  advice: string;
  annotations: {
    [k: string]: string;
  };
  evidence: AlertEvidence;
  for?: number;
  id: string;
  labels: {
    [k: string]: string;
  };
  link?: string | null;
  message: string;
  name: string;
  node: string;
  producer?: string | null;
  relabelled?: {
    [k: string]: string;
  };
  severity: "info" | "warning" | "critical";
  since: number;
  state: "pending" | "firing" | "flapping" | "resolved";
  suppressed?: string | null;
  unit?:
    | "ratio"
    | "bytes"
    | "bytes/s"
    | "bits/s"
    | "seconds"
    | "1/s"
    | "count"
    | "hertz"
    | "celsius"
    | "watts"
    | "rpm"
    | "none"
    | null;
  value?: number | null;
}
export interface AlertEvidence {
  metric?: string | null;
  processes: string[];
  trend: number[];
}
export interface AlertEpisode {
  alert: Alert;
  fired: number;
  resolved?: number | null;
}
export interface NodeRefs {
  [k: string]: string;
}
export interface AlertRouting {
  group_by?: string[];
  group_interval?: number | null;
  group_wait?: number;
  match?: string[];
  repeat?: number;
  routed_as?: string | null;
  send_resolved?: boolean;
  severity?: "info" | "warning" | "critical";
}
export interface InhibitRule {
  equal?: string[];
  source_matchers?: string[];
  target_matchers?: string[];
}
export interface AlertRouteView {
  active_time_intervals: string[];
  continue: boolean;
  depth?: number | null;
  group_by: string[];
  group_interval: number;
  group_wait: number;
  is_taken: boolean;
  match: string[];
  mute_time_intervals: string[];
  muted?: string | null;
  receiver: string;
  receivers: string[];
  repeat_interval: number;
  severity: "info" | "warning" | "critical";
}
export interface AlertAction {
  attempts?: number;
  cooldown?: number;
  drain?: boolean;
  escalate?: boolean;
  run?: string | null;
  timeout?: number;
}
export interface Silence {
  annotations?: {
    [k: string]: string;
  };
  author: string;
  comment: string;
  copy_of?: string | null;
  created?: number;
  created_by?: string | null;
  id: string;
  match: string[];
  member?: string | null;
  node_ids?: NodeRefs;
  nodes: string[];
  start?: number | null;
  until: number;
  with_drain?: boolean;
}
export interface AlertStep {
  by: string;
  kind: string;
  repeats: number[];
  text: string;
  time: number;
}
export interface BestResponse {
  best: BestNode[];
  claims?: ClaimView[];
  left_out?: ExcludedNode[];
  nodes?: NodeView[];
}
export interface BestNode {
  address: string;
  age_seconds: number;
  busy?: boolean;
  drawback?: string | null;
  id: string;
  name: string;
  reasons: string[];
  score: number;
}
export interface ClaimView {
  age_seconds: number;
  by?: string | null;
  by_id?: string | null;
  cpus: number;
  devices?: AssignedGpu[];
  gpus: number;
  left_seconds: number;
  mem: number;
  node: string;
  node_id: string;
  number: number;
  own: boolean;
  owner?: string | null;
}
export interface AssignedGpu {
  index: number;
  vendor: string;
  visible_as: string;
}
export interface ExcludedNode {
  id: string;
  name: string;
  reason: string;
}
export interface NodeView {
  addresses: string[];
  age_seconds?: number | null;
  avoided?: string | null;
  drained?: string | null;
  facts: {
    [k: string]: number | string;
  };
  id: string;
  incarnation: number;
  name: string;
  notices?: NoticeView[];
  period_seconds: number;
  state: "alive" | "suspect" | "down" | "stopped" | "stale" | "off";
  state_seconds: number;
  this?: boolean;
  vitals: {
    [k: string]: number;
  };
  zone: string;
}
export interface NoticeView {
  seconds?: number | null;
  text: string;
  topic: string;
}
export interface Challenge {
  challenge: string;
}
export interface Watch {
  allow_unknown?: boolean;
  channel?: string | null;
  deadband?: string | null;
  interval?: number | null;
  nodes?: string | null;
  selector?: string[];
}
export interface ComparisonFinding {
  nodes: string[];
  outlier?: Outlier | null;
  peers: number;
  subject: string;
  summary: string;
  usual: string;
  value: string;
}
export interface Outlier {
  deviation: number;
  points: OutlierPoint[];
  query: string;
  since: number;
  spread: number;
  unit:
    | "ratio"
    | "bytes"
    | "bytes/s"
    | "bits/s"
    | "seconds"
    | "1/s"
    | "count"
    | "hertz"
    | "celsius"
    | "watts"
    | "rpm"
    | "none";
  until: number;
}
export interface OutlierPoint {
  time: number;
  usual: number;
  value: number;
}
export interface SimilarNodes {
  hardware: string;
  measured: string[];
  mixed: string[];
  node_set: string;
  nodes: string[];
}
export interface Omission {
  node_set: string;
  nodes: string[];
  reason: string;
}
export interface UnansweredNode {
  covered_by: string[];
  error: string;
  node: string;
  unknown?: number[][];
}
export interface ConfigValue {
  error?: string | null;
  key: string;
  source: string;
  value: string;
}
export interface DashboardSummary {
  author: string;
  bytes: number;
  name: string;
  panels: number;
  revision: string;
  title: string;
  updated: number;
}
export interface Dashboard {
  description?: string;
  notes?: string[];
  range_seconds?: number | null;
  rows: DashboardRow[];
  title: string;
  variables?: DashboardVariable[];
}
export interface DashboardRow {
  collapsed?: boolean;
  panels: DashboardPanel[];
  repeat?: string;
  title?: string;
}
export interface DashboardPanel {
  decimals?: number | null;
  description?: string;
  grafana?: GrafanaView | null;
  height?: number | null;
  hide_legend?: boolean;
  legend_values?: ("last" | "first" | "min" | "max" | "mean" | "sum")[];
  max?: number | null;
  min?: number | null;
  min_interval?: string;
  nodes?: string;
  notes?: string[];
  overrides?: PanelOverride[];
  queries: PanelQuery[];
  reduce?: "last" | "first" | "min" | "max" | "mean" | "sum";
  repeat?: string;
  scale?: number | null;
  stacked?: boolean;
  text?: string | null;
  thresholds?: PanelThreshold[];
  title: string;
  type?: "timeseries" | "stat" | "gauge" | "bars" | "table" | "heatmap";
  unit?: string;
  unsupported?: string[];
  value_names?: {
    [k: string]: string;
  };
  width?: number | null;
}
export interface GrafanaView {
  defaults?: {
    [k: string]: unknown;
  };
  max_points?: number | null;
  options?: {
    [k: string]: unknown;
  };
  overrides?: unknown[];
  time_from?: string;
  time_shift?: string;
  transformations?: unknown[];
  type: string;
}
export interface PanelOverride {
  colour?: string;
  dashed?: boolean;
  hidden?: boolean;
  negative?: boolean;
  rename?: string;
  scale?: number | null;
  series: string;
  unit?: string | null;
  unstacked?: boolean;
}
export interface PanelQuery {
  expr: string;
  format?: "series" | "table" | "heatmap";
  id?: string;
  instant?: boolean;
  legend?: string;
  min_interval?: string;
}
export interface PanelThreshold {
  colour: string;
  from?: number | null;
}
export interface DashboardVariable {
  all?: boolean;
  all_value?: string;
  hidden?: boolean;
  label?: string;
  multiple?: boolean;
  name: string;
  order?: "ascending" | "descending" | "unsorted";
  query?: string;
  regex?: string;
  selected?: string[];
  title?: string;
  value_names?: {
    [k: string]: string;
  };
  values?: string[];
}
export interface DeviceStats {
  age_seconds: number;
  cpus: CpuView[];
  disks: DiskView[];
  file_systems: FileSystemView[];
  gpus?: GpuView[];
  interfaces: InterfaceView[];
  memory: MemoryView;
  name: string;
}
export interface CpuView {
  busy?: number | null;
  frequency?: number | null;
  iowait?: number | null;
  name: string;
  system?: number | null;
}
export interface DiskView {
  busy?: number | null;
  latency_seconds?: number | null;
  name: string;
  queue?: number | null;
  read?: number | null;
  reads?: number | null;
  writes?: number | null;
  written?: number | null;
}
export interface FileSystemView {
  available?: number | null;
  device: string;
  kind: string;
  mountpoint: string;
  read_only: boolean;
  responsive: boolean;
  size?: number | null;
  used?: number | null;
}
export interface GpuView {
  busy?: number | null;
  mem_total?: number | null;
  mem_used?: number | null;
  name: string;
  power?: number | null;
  temperature?: number | null;
}
export interface InterfaceView {
  drops?: number | null;
  errors?: number | null;
  link?: boolean | null;
  name: string;
  received?: number | null;
  received_bytes?: number | null;
  sent?: number | null;
  sent_bytes?: number | null;
  speed?: number | null;
}
export interface MemoryView {
  available?: number | null;
  buffers?: number | null;
  cached?: number | null;
  dirty?: number | null;
  free?: number | null;
  kernel?: number | null;
  shared?: number | null;
  swap_in?: number | null;
  swap_out?: number | null;
  swap_total?: number | null;
  swap_used?: number | null;
  total?: number | null;
}
export interface DoctorCheck {
  detail: string;
  fix?: string | null;
  name: string;
  ok: boolean;
}
export interface FaultView {
  acknowledged_by?: string | null;
  clears: string;
  component: string;
  device: string;
  effect: "record" | "device" | "degraded" | "avoid";
  evidence?: string;
  id: number;
  kind: string;
  next_step: string;
  node: string;
  reason: string;
  since: number;
}
export interface ProcessFiles {
  cgroup?: string | null;
  cmdline?: string | null;
  gid: number;
  pid: number;
  stat: string;
  statm: string;
  status: string;
  threads: {
    [k: string]: string;
  };
  uid: number;
}
export interface GpuStatus {
  busy?: number | null;
  free_by?: number | null;
  holders: GpuHolder[];
  idle_seconds?: number | null;
  index: number;
  is_exclusive?: boolean;
  mem_total?: number | null;
  mem_used?: number | null;
  model?: string | null;
  node: string;
  pci?: string | null;
  power?: number | null;
  reason?: string | null;
  shares?: GpuShare[];
  sm_active?: number | null;
  state: "free" | "busy" | "held" | "unavailable" | "faulty" | "lost" | "unknown";
  temperature?: number | null;
  uuid?: string | null;
  vendor: string;
  visible_as: string;
}
export interface GpuHolder {
  memory?: number | null;
  through: "process" | "claim" | "scheduler";
  user?: string | null;
  workload?: Workload | null;
}
export interface Workload {
  id: string;
  kind: "job" | "vm" | "container" | "service" | "user";
  name?: string | null;
  user?: string | null;
}
export interface GpuShare {
  granted: number;
  job: string;
  used?: number | null;
  user: string;
}
export interface HealthResponse {
  inbound: Reachability;
  name: string;
  outbound: Reachability;
  peers: PeerHealthView[];
  probes: ProbeView[];
  reasons: ReasonView[];
  score: number;
}
export interface Reachability {
  reachable: number;
  total: number;
}
export interface PeerHealthView {
  history: string;
  http?: string | null;
  id: string;
  mtu_black_hole?: boolean;
  name: string;
  reachable?: boolean | null;
  reachable_ratio: number;
  reaches_local?: boolean | null;
  reason?: string | null;
  rtt_seconds?: number | null;
  seconds: number;
}
export interface ProbeView {
  attempts: number;
  history: string;
  instance?: string | null;
  mean_seconds?: number | null;
  probe: string;
  reason?: ReasonView | null;
  seconds: number;
}
export interface ReasonView {
  probe: string;
  seconds: number;
  severity: string;
  text: string;
}
export interface CopiesView {
  bytes: number;
  holders: string[];
  id: string;
  incomplete: string[];
  is_running: boolean;
  name: string;
  shorter?: ShortCopy[];
  since?: number | null;
  stand_ins?: string[];
  whole_since?: number | null;
}
export interface ShortCopy {
  holder: string;
  since: number;
}
export interface JournalEvent {
  data?: unknown;
  kind: string;
  message: string;
  node: string;
  time: number;
}
export interface ImportPeriod {
  from: number;
  to: number;
}
export interface ProcessesResponse {
  gpus: GpuProcessView[];
  name: string;
  processes: ProcessView[];
  tracked: number;
  users: UserView[];
}
export interface GpuProcessView {
  command?: string | null;
  gpu: number;
  mem?: number | null;
  pid: number;
  user?: string | null;
}
export interface ProcessView {
  age_seconds: number;
  command?: string | null;
  cpus?: number | null;
  mem: number;
  parent?: number | null;
  pid: number;
  read?: number | null;
  running_seconds?: number | null;
  state?: string | null;
  threads?: number | null;
  user?: string | null;
  workload?: Workload | null;
  written?: number | null;
}
export interface UserView {
  cpus: number;
  mem: number;
  processes: number;
  read?: number | null;
  user: string;
  written?: number | null;
}
export interface HistoryGap {
  from?: number | null;
  until: number;
}
export interface GpuUserTotals {
  energy?: number | null;
  held_seconds: number;
  idle_seconds: number;
  sm_active?: number | null;
  user: string;
}
export interface NodeUtilisation {
  availability?: number | null;
  cpu_max?: number | null;
  cpu_mean?: number | null;
  gpu_mean?: number | null;
  memory_max?: number | null;
  memory_mean?: number | null;
  node: string;
  observed_seconds: number;
  running_seconds: number;
  unknown_seconds: number;
}
export interface UserTotals {
  cpu_seconds: number;
  memory_max: number;
  nodes: number;
  user: string;
}
export interface JobTotals {
  allocated_cpu_seconds?: number | null;
  cpu_seconds?: number | null;
  detail?: string;
  end: number;
  id: string;
  launch?: JobLaunch | null;
  memory_peak?: number | null;
  name: string;
  nodes: number;
  oom_kills?: number | null;
  place?: number | null;
  start: number;
  state: "finished" | "failed" | "lost" | "cancelled" | "unknown" | "waiting" | "running";
  unused_cpu_seconds?: number | null;
  unused_memory_byte_seconds?: number | null;
  user: string;
}
export interface JobLaunch {
  end?: number;
  failed?: number;
  id?: string;
  name?: string;
  node_count?: number;
  nodes?: string;
  note?: string;
  outcome?: JobOutcome | null;
  parts?: JobPart[];
  reported?: number;
  request?: JobRequest;
  setbacks?: JobSetback[];
  start?: number;
  state?: "finished" | "failed" | "lost" | "cancelled" | "unknown" | "waiting" | "running";
  submitted?: number;
  terms?: JobTerms;
  user?: string;
}
export interface JobOutcome {
  exit_status?: number | null;
  kind?:
    "exited" | "cancelled" | "timed_out" | "aborted" | "not_started" | "moved" | "lost" | "unknown";
  signal?: number | null;
  text?: string;
  usage?: FinalUsage | null;
}
export interface FinalUsage {
  memory_peak?: number | null;
  oom_kills?: number | null;
  read?: number;
  written?: number;
}
export interface JobPart {
  node?: string;
  outcome?: JobOutcome | null;
  output?: string;
  state?: "finished" | "failed" | "lost" | "cancelled" | "unknown" | "waiting" | "running";
}
export interface JobRequest {
  cpus?: number;
  gpu_share?: number;
  gpus?: number;
  memory?: number;
}
export interface JobSetback {
  node?: string;
  reason?: string;
}
export interface JobTerms {
  coupled?: boolean;
  detached?: boolean;
  enforces_memory?: boolean;
  notify?: boolean;
  time_limit?: number | null;
}
export interface JobShare {
  held: JobRequest;
  share: number;
  user: string;
  waiting: number;
}
export interface UserAllocation {
  allocated_cpu_seconds: number;
  unused_cpu_seconds: number;
  unused_memory_byte_seconds: number;
  user: string;
}
export interface JobUsage {
  cpu_limit?: number | null;
  cpu_seconds?: number | null;
  cpus?: number | null;
  gpus?: number | null;
  memory_limit?: number | null;
  memory_peak?: number | null;
  oom_kills?: number | null;
  read?: number | null;
  written?: number | null;
}
export interface JobGpu {
  busy?: number | null;
  energy?: number | null;
  index: number;
  memory_active?: number | null;
  memory_peak?: number | null;
  memory_total?: number | null;
  node: string;
  shared: boolean;
  sm_active?: number | null;
  tensor_active?: number | null;
}
export interface JobTimeline {
  cpus: (number | null)[];
  memory: (number | null)[];
  step: number;
}
export interface OtherJob {
  start: number;
  user: string;
}
export interface WaitingJob {
  detail: string;
  free_by?: number | null;
  id: string;
  is_blocked?: boolean;
  name: string;
  needs?: string;
  obstacles?: ExcludedNode[];
  place: number;
  submitted: number;
  user: string;
}
export interface JobCause {
  culprit?: Culprit | null;
  kind:
    | "crash"
    | "out_of_memory"
    | "hardware"
    | "cpu"
    | "memory"
    | "disk"
    | "file_server"
    | "gpu"
    | "slow_node"
    | "job_itself";
  node: string;
  since: number;
  text: string;
  until: number;
}
export interface Culprit {
  command?: string | null;
  node: string;
  user?: string | null;
  workload?: Workload | null;
}
export interface WatchSample {
  labels: {
    [k: string]: string;
  };
  metric: string;
  node: string;
  time: number;
  unit:
    | "ratio"
    | "bytes"
    | "bytes/s"
    | "bits/s"
    | "seconds"
    | "1/s"
    | "count"
    | "hertz"
    | "celsius"
    | "watts"
    | "rpm"
    | "none";
  value: number | "NaN" | "+Inf" | "-Inf" | "stale";
}
export interface ModuleInstance {
  node: string;
  reason?: string | null;
  state: "running" | "pending" | "disabled" | "refused" | "unreachable";
  usage?: ModuleUsage | null;
}
export interface ModuleUsage {
  cpu_seconds: number;
  dropped: number;
  events: number;
  samples_in: number;
  samples_out: number;
}
export interface Status {
  age_max_seconds?: number | null;
  age_mean_seconds?: number | null;
  api: string[];
  budget: BudgetView;
  clock_error_seconds: number;
  clock_locked: boolean;
  collectors: CollectorView[];
  copies?: CopiesView[];
  counters: {
    [k: string]: number;
  };
  cpu_ratio?: number | null;
  id: string;
  incarnation: number;
  links: LinkView[];
  listen: string[];
  memory?: LedgerView;
  name: string;
  nodes: {
    [k: string]: number;
  };
  notes?: string[];
  omitted?: {
    [k: string]: number;
  };
  pace: PaceView;
  period_seconds: number;
  problems?: {
    [k: string]: string;
  };
  resident_bytes?: number | null;
  retention?: RetentionView[];
  seeds_waiting: string[];
  uptime_seconds: number;
  version: string;
}
export interface BudgetView {
  cpu_ratio?: number | null;
  reason?: string | null;
  slowdown: number;
  used_ratio?: number | null;
}
export interface CollectorView {
  failure?: string | null;
  interval_seconds: number;
  name: string;
  seconds: number;
}
export interface LinkView {
  address: string;
  name: string;
  role: string;
  rtt_seconds?: number | null;
}
export interface LedgerView {
  heap_bytes?: number;
  pools?: PoolView[];
  process_bytes?: number;
  process_limit_bytes?: number;
  refused?: number;
  total_bytes?: number;
  uncounted_peak_bytes?: number;
}
export interface PoolView {
  guaranteed_bytes: number;
  last_refused?: string | null;
  limit_bytes: number;
  name: string;
  refused: number;
  used_bytes: number;
}
export interface PaceView {
  age_max_seconds: number;
  age_mean_seconds: number;
  budget_bytes?: number | null;
  cost_bytes: number;
}
export interface RetentionView {
  achieved_seconds: number;
  configured_seconds: number;
  limited_by_size: boolean;
  tier: string;
}
export interface PathTestSummary {
  a: string;
  a_address?: string | null;
  b: string;
  b_address?: string | null;
  capped: boolean;
  forward_bits_per_second?: number | null;
  id: string;
  reverse_bits_per_second?: number | null;
  rule?: string | null;
  time: number;
  verdict: "ok" | "problem" | "inconclusive";
}
export interface MeshLink {
  address?: string | null;
  from: string;
  jitter_seconds?: number | null;
  loss: number;
  rtt_seconds?: number | null;
  to: string;
}
export interface MeshSchedule {
  interval_seconds: number;
  nodes: string;
  zones: boolean;
}
export interface PathBaseline {
  capped?: boolean;
  forward_bits_per_second?: number | null;
  reverse_bits_per_second?: number | null;
  tests: number;
}
export interface PathFinding {
  advice: string;
  command?: string | null;
  contact?: string | null;
  direction?: "forward" | "reverse" | null;
  domain: "host_a" | "network" | "host_b";
  evidence: string[];
  rule: string;
  severity: "info" | "warning" | "critical";
  summary: string;
}
export interface PathOverviewRow {
  forward: string;
  label: string;
  reverse: string;
}
export interface Problem {
  alert?: ProblemAlert | null;
  fault?: FaultView | null;
  kind: string;
  message: string;
  node: string;
  node_id?: string | null;
  seconds?: number | null;
  severity: "info" | "warning" | "critical";
  tag: string;
  zone?: string | null;
}
export interface ProblemAlert {
  id: string;
  name: string;
  suppressed?: string | null;
}
export interface ScrapeTarget {
  labels: {
    [k: string]: string;
  };
  targets: string[];
}
export interface IncompleteRecord {
  metric: string;
  nodes: string[];
}
export interface ResultSeries {
  bands?: (number | "NaN" | "+Inf" | "-Inf" | "stale")[][];
  kind?: "gauge" | "counter" | null;
  labels: {
    [k: string]: string;
  };
  points: (number | "NaN" | "+Inf" | "-Inf" | "stale")[][];
  unit:
    | "ratio"
    | "bytes"
    | "bytes/s"
    | "bits/s"
    | "seconds"
    | "1/s"
    | "count"
    | "hertz"
    | "celsius"
    | "watts"
    | "rpm"
    | "none";
}
export interface ExplainedPart {
  combine: string;
  nodes: string[];
  query: string;
  replaced: string[];
  zones: string[];
}
export interface MetricMetadata {
  help: string;
  kind: "gauge" | "counter";
  metric: string;
  unit:
    | "ratio"
    | "bytes"
    | "bytes/s"
    | "bits/s"
    | "seconds"
    | "1/s"
    | "count"
    | "hertz"
    | "celsius"
    | "watts"
    | "rpm"
    | "none";
}
export interface SelectedSeries {
  kind: "gauge" | "counter";
  labels: {
    [k: string]: string;
  };
  metric: string;
  node: string;
  points: (number | "NaN" | "+Inf" | "-Inf" | "stale")[][];
  unit:
    | "ratio"
    | "bytes"
    | "bytes/s"
    | "bits/s"
    | "seconds"
    | "1/s"
    | "count"
    | "hertz"
    | "celsius"
    | "watts"
    | "rpm"
    | "none";
}
export interface SeriesResponse {
  end_seconds_ago: number;
  retention_seconds: number;
  series: Series[];
  step_seconds: number;
}
export interface Series {
  id: string;
  metric: string;
  node: string;
  summary?: SeriesSummary | null;
  values: (number | null)[];
}
export interface SeriesSummary {
  last: number;
  max: number;
  mean: number;
  min: number;
}
export interface ServiceRecord {
  api_url?: string | null;
  by_admin?: boolean;
  health: "healthy" | "starting" | "failing";
  labels: {
    [k: string]: string;
  };
  name: string;
  owned_since?: number | null;
  owner: string;
  port: number;
  problem?: string | null;
}
export interface SourceView {
  dropped: number;
  duration?: number | null;
  error?: string | null;
  in_settings: boolean;
  interval?: number | null;
  kind: string;
  last_run?: number | null;
  name: string;
  node?: string | null;
  received: number;
  series: number;
  state: "pending" | "ok" | "warning" | "failed";
  target: string;
  targets?: number;
}
export interface TargetView {
  address?: string;
  discovered_labels?: {
    [k: string]: string;
  };
  duration?: number | null;
  error?: string | null;
  facts: {
    [k: string]: string;
  };
  interval?: number;
  kind: string;
  labels?: {
    [k: string]: string;
  };
  last_run?: number | null;
  last_seen?: number | null;
  name: string;
  node: string;
  ports: TargetPort[];
  ports_total: number;
  ports_up: number;
  series: number;
  source: string;
  timeout?: number;
  up: boolean;
}
export interface TargetPort {
  alias?: string | null;
  drops?: number | null;
  errors?: number | null;
  port: string;
  rx_bytes?: number | null;
  speed?: number | null;
  tx_bytes?: number | null;
  up?: boolean | null;
}
export interface ScrapeJob {
  interval: number;
  job: string;
  prometheus_version?: number | null;
  source: string;
  timeout: number;
}
export interface NodeUpdate {
  batch?: number | null;
  node: string;
  reason?: string | null;
  state: "disabled" | "idle" | "waiting" | "installing" | "testing" | "done" | "failed";
  up: boolean;
  version?: string | null;
}
export interface RolloutView {
  architecture: string;
  author: string;
  done: number;
  id: number;
  started: number;
  state: "running" | "complete" | "stopped" | "cancelled";
  total: number;
  version: string;
}
export interface Period {
  since: number;
  until?: number | null;
}
export interface ResourceReport {
  cause?: string;
  culprit?: Culprit | null;
  mount?: string | null;
  processes: ProgramUsage[];
  resource: "cpu" | "memory" | "disk" | "file_server" | "space" | "network" | "gpu" | "hypervisor";
  saturated?: Period | null;
  signals: ResourceSignal[];
  unit:
    | "ratio"
    | "bytes"
    | "bytes/s"
    | "bits/s"
    | "seconds"
    | "1/s"
    | "count"
    | "hertz"
    | "celsius"
    | "watts"
    | "rpm"
    | "none";
  users: UserShare[];
  waiting?: ProgramUsage[];
  workloads?: ProgramUsage[];
}
export interface ProgramUsage {
  before?: number | null;
  command?: string | null;
  pids: number[];
  usage: number;
  user?: string | null;
  workload?: Workload | null;
}
export interface ResourceSignal {
  name: string;
  threshold: number;
  usual?: number | null;
  value: number;
}
export interface UserShare {
  usage: number;
  user: string;
}
export interface WorkloadView {
  cpu_limit?: number | null;
  cpu_pressure?: number | null;
  cpus?: number | null;
  gpu_errors?: number | null;
  gpus?: number | null;
  healthy?: boolean | null;
  id: string;
  io_pressure?: number | null;
  kind: "job" | "vm" | "container" | "service" | "user";
  memory?: number | null;
  memory_limit?: number | null;
  memory_peak?: number | null;
  memory_pressure?: number | null;
  name?: string | null;
  node: string;
  oom_kills?: number | null;
  read?: number | null;
  started?: number | null;
  throttled?: number | null;
  user?: string | null;
  written?: number | null;
}
export interface ZoneView {
  age_seconds?: number | null;
  name: string;
  nodes: number;
  partial: boolean;
  period_seconds: number;
  relays: string[];
  stale: boolean;
  this: boolean;
  totals?: ZoneTotals | null;
}
export interface ZoneTotals {
  cpu_busy: number;
  down: number;
  gpus: number;
  mem_available: number;
  mem_total: number;
  threads: number;
  up: number;
}
export interface AlertDifference {
  effect: "added" | "changed" | "restored" | "removed";
  fields: string[];
  kind: string;
  name: string;
}
export interface AlertingMismatch {
  problem: string;
  subject: string;
}
export interface UnsupportedFeature {
  hides_numbers?: boolean;
  places: string[];
  problem: string;
}
export interface JobSize {
  pollers: number;
  polls_per_second: number;
  targets: number;
}
export interface TokenView {
  created: number;
  created_by: string;
  expires?: number | null;
  name: string;
  role: "viewer" | "user" | "admin";
}
export interface LiveUpdate {
  ages: (number | null)[];
  matches?: number[] | null;
  metrics?: string[] | null;
  nodes?: LiveNode[];
  removed?: number[];
  rows: LiveRow[];
}
export interface LiveNode {
  index: number;
  node: NodeView;
}
export interface PathReport {
  baseline?: PathBaseline | null;
  findings: PathFinding[];
  id: string;
  measurements: {
    [k: string]: unknown;
  };
  overview: PathOverviewRow[];
  partial: boolean;
  summary: string;
  time: number;
  verdict: "ok" | "problem" | "inconclusive";
}
export interface WatchNotice {
  amount?: number | null;
  event: "unavailable" | "gap" | "dropped" | "throttled" | "no_match" | "changed";
  message: string;
  node: string;
  time: number;
}
export interface WatchSeries {
  labels: {
    [k: string]: string;
  };
  metric: string;
  node: string;
}
